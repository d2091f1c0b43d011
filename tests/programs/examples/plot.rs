//! Runs the `plot` example as a child process. It must produce either a plot or a clear error.

use std::fs;
use std::path::Path;
use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::sim::{Link, Loss, Sim, apps};
use aqueduct::trace::Traces;

use crate::programs::examples::process::{self, Output};

/// Simulates an upload with 1% loss, writes its trace into `dir`, and returns the file's path.
fn trace(dir: &Path) -> String {
    let mut sim = Sim::new(4);
    let (client, server) = (sim.add_host("client"), sim.add_host("server"));
    let link = Link::new().rate_bits(20_000_000).queue_bytes(60_000);
    let link = link.delay(Duration::from_millis(10));
    sim.link(client, server, link.loss(Loss::random(0.01)));
    sim.listen(server, Config::default(), apps::Transfer::sink);
    let config = Config::default().with_traces(Traces::in_dir(dir));
    let key = sim.connect(client, server, config, apps::Transfer::send(2_000_000));
    assert!(sim.run_until(Duration::from_secs(60), |sim| sim.is_closed(key)));
    drop(sim);
    let mut files = fs::read_dir(dir).unwrap();
    let file = files.next().unwrap().unwrap().path();
    assert!(files.next().is_none(), "one end is traced");
    file.to_str().unwrap().to_owned()
}

fn plot(arguments: &[&str]) -> Output {
    let arguments: Vec<_> = arguments.iter().map(ToString::to_string).collect();
    process::start("plot", &arguments).finish()
}

/// Asserts that there is one `svg` root, and that all elements are closed and properly nested.
fn assert_well_formed(svg: &str) {
    let mut open = Vec::new();
    for tag in svg.split('<').skip(1) {
        let (tag, _) = tag.split_once('>').expect("each tag has its end");
        let name = |tag: &str| tag.split([' ', '\n']).next().unwrap().to_owned();
        if let Some(closed) = tag.strip_prefix('/') {
            assert_eq!(open.pop().as_deref(), Some(closed));
        } else if !tag.ends_with('/') && !tag.starts_with(['?', '!']) {
            open.push(name(tag));
        }
    }
    assert!(open.is_empty(), "{open:?}");
    assert!(svg.starts_with("<svg") && svg.matches("<svg").count() == 1);
}

#[test]
fn trace_is_plotted_as_four_panels() {
    let dir = tempfile::tempdir().unwrap();
    let trace = trace(&dir.path().join("traces"));
    let svg_path = dir.path().join("out.svg");
    let output = plot(&[&trace, "-o", svg_path.to_str().unwrap()]);
    output.expect(0);
    let svg = fs::read_to_string(&svg_path).unwrap();
    println!("{} bytes of SVG: {}", svg.len(), output.stdout);
    assert_well_formed(&svg);
    let labels = [
        "stream offset",
        "window",
        "round trip",
        "rate",
        "seconds",
        "sent",
        "retransmitted",
        "acknowledged",
        "window edge",
        "cwnd",
        "in flight",
        "latest",
        "smoothed",
        "minimum",
        "delivery",
        "pacing",
    ];
    for label in labels {
        let is_present = svg.lines().any(|line| line.trim() == label);
        assert!(is_present, "no label {label}");
    }
    assert!(svg.len() < 400_000, "{}", svg.len());

    // Zooming into a time range produces a different plot.
    let part = dir.path().join("part.svg");
    let zoomed = ["--from", "0.1", "--to", "0.3", "--title", "the beginning"];
    let arguments = [&[trace.as_str(), "-o", part.to_str().unwrap()][..], &zoomed].concat();
    plot(&arguments).expect(0);
    let part = fs::read_to_string(part).unwrap();
    assert_well_formed(&part);
    assert!(part != svg && part.contains("the beginning"));
}

#[test]
fn invalid_input_gets_a_clear_error() {
    let dir = tempfile::tempdir().unwrap();
    let whole = fs::read(trace(&dir.path().join("traces"))).unwrap();
    let out = dir.path().join("out.svg");
    let out = out.to_str().unwrap();
    let refused = |name: &str, content: &[u8], more: &[&str], expected: &str| {
        let file = dir.path().join(name);
        fs::write(&file, content).unwrap();
        let arguments = [&[file.to_str().unwrap(), "-o", out][..], more].concat();
        let output = plot(&arguments);
        output.expect(1);
        assert!(
            output.stderr.contains(expected),
            "{name}: {}",
            output.stderr
        );
        assert!(!Path::new(out).exists(), "{name}: no plot is written");
    };
    refused("empty", b"", &[], "is empty");
    refused("text", b"not a trace at all", &[], "is not a trace");
    refused("json", b"{\"a\": 1}", &[], "is not a trace");
    let header = &whole[..=whole.iter().position(|byte| *byte == b'\n').unwrap()];
    refused("header", header, &[], "holds no events");
    let old = String::from_utf8(header.to_vec())
        .unwrap()
        .replace("\"0.3\"", "\"0.1\"");
    refused("old", old.as_bytes(), &[], "is qlog 0.1");
    let mut broken = whole.clone();
    // The byte 0x01 is invalid anywhere in JSON.
    broken[5_000..5_400].fill(1);
    refused("broken", &broken, &[], "record");
    refused("late", &whole, &["--from", "1e6"], "no events from");
    refused(
        "turned",
        &whole,
        &["--from", "2", "--to", "1"],
        "no events from",
    );

    let missing = plot(&["/no/such/trace", "-o", out]);
    missing.expect(1);
    assert!(
        missing.stderr.contains("cannot be read"),
        "{}",
        missing.stderr
    );
    let file = dir.path().join("good");
    fs::write(&file, &whole).unwrap();
    let nowhere = plot(&[file.to_str().unwrap(), "-o", "/no/such/dir/out.svg"]);
    nowhere.expect(1);
    assert!(
        nowhere.stderr.contains("cannot be written"),
        "{}",
        nowhere.stderr
    );

    // A process that is killed while tracing leaves a truncated record. The records before it are
    // still plotted.
    let cut = dir.path().join("cut");
    fs::write(&cut, &whole[..whole.len() - 17]).unwrap();
    plot(&[cut.to_str().unwrap(), "-o", out]).expect(0);
}
