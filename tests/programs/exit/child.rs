//! The program that the exit tests start. The test harness would run its code on a thread other than
//! `main`.

#[cfg(unix)]
mod children;

fn main() {
    #[cfg(unix)]
    {
        let argument = |at| std::env::args().nth(at).expect("a role and an address");
        children::run_role(&argument(1), argument(2));
    }
}
