//! This test has its own process, because other tests start threads with the same names.

use fleet::usage::{ThreadGroup, cpu_us};

#[test]
fn attributes_cpu_time_by_thread_name() {
    let spin = || {
        let start = cpu_us(ThreadGroup::Portal);
        let mut rounds = 0_u64;
        while cpu_us(ThreadGroup::Portal) < start + 20_000 {
            rounds += 1;
            assert!(rounds < 1_000_000, "the thread's CPU time was not counted");
        }
    };
    let named = std::thread::Builder::new().name(ThreadGroup::Portal.thread_name().to_owned());
    let before = cpu_us(ThreadGroup::Agents);
    named.spawn(spin).unwrap().join().unwrap();
    assert_eq!(cpu_us(ThreadGroup::Agents), before);
}
