use aqueduct_testkit::random::Random;
use aqueduct_testkit::{cases, tier};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(100);
const LIMIT: u32 = 60;

/// A cluster that executes every call it gets, in order, even if the caller has timed out.
struct Cluster {
    clock: TaskClock,
    /// Calls per timeout.
    capacity: u32,
    rtt: Duration,
    busy_until: Mutex<Time>,
}

struct Client {
    cluster: Arc<Cluster>,
    /// The store's client has this, and the chain's does not.
    untimed: Option<CallWindow>,
    window: CallWindow,
}

fn cluster(capacity: u32, rtt: Duration) -> Arc<Cluster> {
    let (clock, busy_until) = (TaskClock::start(), Mutex::new(Time::ZERO));
    Arc::new(Cluster {
        clock,
        capacity,
        rtt,
        busy_until,
    })
}

impl Cluster {
    fn client(self: &Arc<Self>, is_store: bool) -> Arc<Client> {
        Arc::new(Client {
            cluster: self.clone(),
            untimed: is_store.then(|| CallWindow::fixed(LIMIT, TIMEOUT)),
            window: CallWindow::new(LIMIT, TIMEOUT),
        })
    }

    fn occupy(&self, time: Duration) -> Time {
        let mut until = self.busy_until.lock().unwrap();
        *until = self.clock.now().max(*until) + time;
        *until
    }
}

impl Client {
    /// Returns the duration of a call that succeeds.
    async fn call(self: Arc<Self>) -> Option<Duration> {
        let (cluster, begun) = (&self.cluster, self.cluster.clock.now());
        let mut place = self.untimed.as_ref().map(CallWindow::enter);
        if let Some(place) = &mut place {
            place.ready().await;
        }
        let mut slot = self.window.enter();
        let call = async {
            slot.ready().await;
            let done = cluster.occupy(TIMEOUT / cluster.capacity) + cluster.rtt;
            sleep_until(cluster.clock.instant(done)).await;
        };
        let result = timeout(TIMEOUT, call).await;
        slot.finish();
        if let Some(place) = place {
            place.finish();
        }
        result.ok().map(|()| cluster.clock.now() - begun)
    }

    /// Returns how many of these simultaneous calls fail.
    async fn burst(self: &Arc<Self>, count: u32) -> usize {
        let calls = JoinSet::from_iter((0..count).map(|_| self.clone().call()));
        calls
            .join_all()
            .await
            .iter()
            .filter(|it| it.is_none())
            .count()
    }
}

/// Starts `rate` calls in each of 20 timeouts. Returns the mean timely successes of the last 8.
async fn goodput(clients: &[Arc<Client>], rate: u32) -> u32 {
    let (mut calls, mut random) = (JoinSet::new(), Random::new(1));
    for number in 0..rate * 20 {
        let call = clients[random.below(clients.len())].clone().call();
        let counts = move |took| took < TIMEOUT && number >= rate * 12;
        calls.spawn(async move { u32::from(call.await.is_some_and(counts)) });
        sleep(TIMEOUT / rate).await;
    }
    calls.join_all().await.into_iter().sum::<u32>() / 8
}

#[tokio::test(start_paused = true)]
async fn calls_succeed_during_and_after_a_lasting_overload() {
    let mut worst = u32::MAX;
    for is_store in [false, true] {
        for (count, rate) in [1, 20, 4]
            .into_iter()
            .take(tier(2, 3))
            .flat_map(|it| cases([(it, 500), (it, 150)]))
        {
            let cluster = cluster(100, Duration::ZERO);
            let clients = Vec::from_iter((0..count).map(|_| cluster.client(is_store)));
            let good = goodput(&clients, rate).await;
            println!("store {is_store}, {count} clients start {rate} calls: {good} of 100");
            worst = worst.min(good);
            assert_eq!(goodput(&clients, 50).await, 50);
        }
    }
    assert!(worst >= 80);
}

/// When the load ends, the oldest calls go first, and their callers are about to cancel them.
#[tokio::test(start_paused = true)]
async fn cancelled_calls_leave_no_backlog_after_an_overload() {
    for (count, rate) in [(1, 500), (4, 500), (4, 1_000)] {
        let cluster = cluster(100, Duration::ZERO);
        let clients = Vec::from_iter((0..count).map(|_| cluster.client(true)));
        let mut calls = JoinSet::new();
        for client in clients.iter().cycle().take(rate as usize * 10) {
            calls.spawn(timeout(TIMEOUT * 2, client.clone().call()));
            sleep(TIMEOUT / rate).await;
        }
        calls.join_all().await;
        let backlog = cluster.occupy(Duration::ZERO) - cluster.clock.now();
        println!("{count} clients start {rate} calls: a backlog of {backlog:?}");
        assert!(backlog < TIMEOUT);
        assert_eq!(clients[0].burst(12).await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn burst_that_fits_its_timeout_is_served_whole_even_after_an_outage() {
    let client = cluster(100_000, TIMEOUT / 10).client(false);
    client.cluster.occupy(TIMEOUT);
    assert_eq!(client.burst(100).await, 100);
    assert_eq!(client.burst(LIMIT * 9).await, 0);
}

#[tokio::test(start_paused = true)]
async fn bulk_load_is_served_whole_although_each_call_almost_times_out() {
    let client = cluster(LIMIT + 1, Duration::ZERO).client(true);
    assert_eq!(client.burst(tier(10_000, 100_000)).await, 0);
}

#[tokio::test(start_paused = true)]
async fn outage_costs_a_bulk_load_one_window_per_timeout() {
    let client = cluster(10_000, Duration::ZERO).client(true);
    client.cluster.occupy(TIMEOUT * 5 / 2);
    assert_eq!(client.burst(5_000).await, 2 * LIMIT as usize);
}

#[tokio::test(start_paused = true)]
async fn bulk_load_ends_although_newer_calls_could_fill_the_window() {
    let client = cluster(200, Duration::ZERO).client(true);
    let clients = [client.clone()];
    tokio::spawn(async move { goodput(&clients, 400).await });
    assert_eq!(timeout(TIMEOUT * 18, client.burst(400)).await, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn busy_client_of_a_distant_cluster_recovers_from_an_outage() {
    let clients = [cluster(10_000, TIMEOUT * 3 / 10).client(false)];
    clients[0].cluster.occupy(TIMEOUT * 2);
    assert_eq!(goodput(&clients, 150).await, 150);
}

/// The queue never empties here, so serving the newest first would starve most tasks for ever.
#[tokio::test(start_paused = true)]
async fn tasks_that_call_in_a_loop_recover_from_an_outage() {
    let client = cluster(500, Duration::ZERO).client(false);
    client.cluster.occupy(TIMEOUT);
    let work = async |client: Arc<Client>| {
        for number in 0..20 {
            assert!(client.clone().call().await.is_some() || number < 5);
        }
    };
    JoinSet::from_iter((0..200).map(|_| work(client.clone())))
        .join_all()
        .await;
}

#[tokio::test(start_paused = true)]
async fn wait_before_sending_is_no_timeout() {
    let window = CallWindow::new(LIMIT, TIMEOUT);
    let mut slot = window.enter();
    slot.ready().await;
    sleep(TIMEOUT).await;
    slot.on_sent();
    drop(slot);
    assert!(!window.lock().is_overloaded);
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_free_their_slots() {
    let window = CallWindow::new(1, TIMEOUT);
    let [first, admitted, waiting, mut last] = [(); 4].map(|()| window.enter());
    drop((waiting, first));
    assert_eq!(window.lock().waiting.len(), 1);
    drop(admitted);
    timeout(TIMEOUT, last.ready()).await.unwrap();
    assert_eq!(window.lock().in_flight, 1);
}

/// Starts a call in a window of one, which has a latency of a quarter of the timeout.
async fn send(window: &CallWindow, is_overloaded: bool) -> CallSlot<'_> {
    let mut slot = window.enter();
    slot.ready().await;
    let mut state = window.lock();
    (state.is_overloaded, state.latency) = (is_overloaded, TIMEOUT / 4);
    slot
}

#[tokio::test(start_paused = true)]
async fn call_cancelled_in_flight_keeps_its_slot_only_under_overload() {
    for (is_overloaded, wait) in [(false, Duration::ZERO), (true, TIMEOUT / 4)] {
        let window = CallWindow::new(1, TIMEOUT);
        drop(send(&window, is_overloaded).await);
        assert_eq!(window.enter().ready().await, wait);
        assert_eq!(window.lock().latency, TIMEOUT / 4);
    }
}

#[test]
fn slot_of_a_cancelled_call_does_not_outlast_its_runtime() {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    for is_inside in [false, true] {
        let runtime = builder.enable_time().build().unwrap();
        let window = CallWindow::new(1, TIMEOUT);
        let slot = runtime.block_on(send(&window, true));
        let context = is_inside.then(|| runtime.enter());
        drop((slot, context));
        assert_eq!(window.lock().in_flight, u32::from(is_inside));
        drop(runtime);
        assert_eq!(window.lock().in_flight, 0);
    }
}
