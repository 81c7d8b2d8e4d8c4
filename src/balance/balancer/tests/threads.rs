//! Processes that want several CPUs.

use super::pools::wide;
use super::*;

fn tool(id: u64, demand: f64) -> Process {
    Process {
        demand,
        ..process(id, 40.0)
    }
}

#[test]
fn two_tools_get_a_node_each_and_keep_it() {
    let tools = [tool(1, 4.0), tool(2, 4.0)];
    let moved = |count: usize, there| {
        let here = wide(C, 4.0, 4.0 * count as f64);
        moves(&here, &tools[..count], &[wide(B, 4.0, there)]).len()
    };
    assert_eq!([moved(2, 0.0), moved(2, 4.0), moved(1, 0.0)], [1, 0, 0]);
}

#[test]
fn a_tool_goes_where_its_threads_fit_but_no_node_is_too_small() {
    let (one, two) = ([tool(1, 16.0)], [tool(1, 16.0), tool(2, 16.0)]);
    let view = [wide(B, 4.0, 0.0), wide(C, 16.0, 0.0)];
    assert_eq!(moves(&wide(A, 4.0, 4.0), &one, &view), [(1, C)]);
    assert_eq!(moves(&wide(A, 4.0, 4.0), &one, &view[..1]), []);
    assert_eq!(moves(&wide(A, 4.0, 8.0), &two, &view[..1]).len(), 1);
}

#[test]
fn a_target_counts_all_threads_of_a_reservation() {
    let (tools, idle) = ([tool(1, 4.0), tool(2, 4.0)], wide(B, 4.0, 0.0));
    let mut source = Balancer::new(Costs::default());
    let ask = source.consider(&wide(A, 4.0, 8.0), &tools, &[idle], 0)[0].ask;
    let answer =
        |running| Balancer::new(Costs::default()).asked(A, &ask, &wide(B, 4.0, running), 0);
    assert_eq!((answer(0.0).yes, answer(0.0).running), (true, 400));
    assert!(!answer(2.0).yes);
}

#[test]
fn the_many_cpus_of_a_login_node_do_not_attract_a_tool() {
    let mut server = Balancer::new(Costs::default());
    server.login = Some(LoginNode { node: A, cpus: 4.0 });
    let (here, login) = (wide(B, 4.0, 4.0), wide(A, 128.0, 6.0 * 128.0));
    assert_eq!(server.consider(&here, &[tool(1, 128.0)], &[login], 0), []);
}

#[test]
fn a_pool_weighs_at_most_its_count() {
    for (workers, limit, expected) in [
        (8, Some(16.0), 16.0),
        (2, Some(16.0), 16.0),
        (1, Some(32.0), 16.0),
        (8, Some(4.0), 16.0),
        (8, None, 128.0),
    ] {
        let guests = Vec::from_iter((0..workers).map(|id| tool(id, 64.0)));
        let used = ThreadUse::by_home(guests.iter(), 8.0)[&A];
        let (mut home, mut server) = (Balancer::new(Costs::default()), Weights::default());
        assert_eq!(server.of(&guests[0], 8.0, 0), 1.0, "home has not replied");
        // Two servers have such guests.
        home.on_threads(B, used, limit, 0);
        server.on_reply(A, home.on_threads(C, used, limit, 0), 0);
        let total: f64 = guests.iter().map(|it| server.of(it, 8.0, 0).min(8.0)).sum();
        assert_eq!(
            (2.0 * total).round(),
            expected,
            "{workers} workers, {limit:?}"
        );
    }
}

#[test]
fn only_guests_with_several_busy_threads_cause_queries() {
    let mut server = Weights::default();
    let mut asks = |demand, now| {
        let used = ThreadUse::by_home([tool(1, demand)].iter(), 8.0)[&A];
        server.begin_query(A, used, now)
    };
    let asked = [asks(1.0, 0), asks(2.0, 0), asks(2.0, 1000), asks(2.0, 3000)];
    assert_eq!(asked, [false, true, false, true]);
}

#[test]
fn threads_do_not_keep_a_tool_from_a_node_with_a_freezing_mark() {
    let marked = Site {
        most: 1.7,
        ..wide(B, 4.0, 0.0)
    };
    let tools = [tool(1, 4.0), tool(2, 4.0)];
    assert_eq!(moves(&wide(A, 4.0, 8.0), &tools, &[marked]).len(), 1);
}
