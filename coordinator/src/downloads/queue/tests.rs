//! The queue on a simulated link, beside a link that all agents read at once.

use super::*;

const GIGABIT: f64 = 117e6;
/// Llama-3.1-8B in bfloat16.
const BASE_BYTES: f64 = 16e9;
const TICK: Duration = Duration::from_millis(50);
/// Ticks between two questions of an agent.
const ASK_TICKS: u32 = 10;
const NEVER: f64 = f64::INFINITY;

#[derive(Clone, Copy)]
struct Agent {
    bytes: f64,
    /// Bytes a second of its own link.
    rate: f64,
    shares: bool,
    /// `false` for an agent of an older version.
    asks: bool,
    /// Seconds at which it starts, and between which it receives nothing.
    start: f64,
    stall: (f64, f64),
    /// Whether it also stops asking then, as a stopped process does.
    is_stall_silent: bool,
}

const AGENT: Agent = Agent {
    bytes: BASE_BYTES,
    rate: GIGABIT,
    shares: false,
    asks: true,
    start: 0.0,
    stall: (NEVER, NEVER),
    is_stall_silent: false,
};

/// Divides the rate of a link equally among readers, as far as their own `limits` allow.
fn fair_shares(mut rate: f64, limits: &[f64]) -> Vec<f64> {
    let mut order = Vec::from_iter(0..limits.len());
    order.sort_by(|a, b| limits[*a].total_cmp(&limits[*b]));
    let mut shares = vec![0.0; limits.len()];
    for (served, reader) in order.into_iter().enumerate() {
        shares[reader] = limits[reader].min(rate / (limits.len() - served) as f64);
        rate -= shares[reader];
    }
    shares
}

/// Returns the second at which each agent has its base, behind a link whose rate depends on the second.
fn ends(link_rate: impl Fn(f64) -> f64, agents: &[Agent]) -> Vec<f64> {
    let (mut queue, begin, mut sent) = (DownloadQueue::default(), Instant::now(), 0.0);
    let mut left = Vec::from_iter(agents.iter().map(|agent| agent.bytes));
    let mut reads = Vec::from_iter(agents.iter().map(|agent| !agent.asks));
    let mut ends = vec![NEVER; agents.len()];
    for tick in 0..100_000 {
        let second = (TICK * tick).as_secs_f64();
        // The coordinator counts whole chunks.
        let link = LinkReading { at: begin + TICK * tick, sent_bytes: sent as u64 >> 20 << 20 };
        let mut limits = vec![0.0; agents.len()];
        for (i, agent) in agents.iter().enumerate() {
            if second < agent.start || ends[i] < NEVER {
                continue;
            }
            let is_stalled = (agent.stall.0..agent.stall.1).contains(&second);
            let is_due = (tick + 3 * i as u32).is_multiple_of(ASK_TICKS) || left[i] <= 0.0;
            if agent.asks && is_due && !(is_stalled && agent.is_stall_silent) {
                let need = Need { bytes_left: left[i].ceil() as u64, shares: agent.shares };
                reads[i] = queue.ask(JobId(i as u64), need, link) == 0;
            }
            if left[i] <= 0.0 {
                ends[i] = second;
            } else if reads[i] && !is_stalled {
                limits[i] = agent.rate;
            }
        }
        for (left, rate) in left.iter_mut().zip(fair_shares(link_rate(second), &limits)) {
            *left -= rate * TICK.as_secs_f64();
            sent += rate * TICK.as_secs_f64();
        }
        let is_stuck = |agent: &Agent| agent.stall.0.is_finite() && agent.stall.1.is_infinite();
        if agents.iter().zip(&ends).all(|(agent, end)| *end < NEVER || is_stuck(agent)) {
            break;
        }
    }
    ends
}

/// Returns the first and the last end, as parts of those when nobody takes turns.
fn gains(link_rate: f64, agents: &[Agent]) -> (f64, f64) {
    let older = Vec::from_iter(agents.iter().map(|agent| Agent { asks: false, ..*agent }));
    let [new, old] = [agents, &older].map(|agents| {
        let mut ends = ends(|_| link_rate, agents);
        ends.retain(|end| *end < NEVER);
        ends.sort_by(f64::total_cmp);
        ends
    });
    assert_eq!(new.len(), old.len());
    (new[0] / old[0], new[new.len() - 1] / old[old.len() - 1])
}

#[test]
fn the_first_agent_has_its_base_after_one_transfer_and_the_last_no_later() {
    for (count, rate, bytes) in [(4, GIGABIT, BASE_BYTES), (8, GIGABIT, 5.7e9), (4, 5e6, 2e9)] {
        let (first, last) = gains(rate, &vec![Agent { bytes, ..AGENT }; count]);
        assert!(first < 1.2 / count as f64 && last < 1.01, "{count} agents: {first}, {last}");
    }
}

#[test]
fn a_short_download_never_waits() {
    let (mut queue, at) = (DownloadQueue::default(), Instant::now());
    for job in 0..4 {
        let need = Need { bytes_left: 40 << 20, shares: false };
        assert_eq!(queue.ask(JobId(job), need, LinkReading { at, sent_bytes: job << 25 }), 0);
    }
}

#[test]
fn all_read_if_the_link_of_the_coordinator_carries_all() {
    for count in [2, 3, 4, 8] {
        let (_, last) = gains(10.0 * GIGABIT, &vec![AGENT; count]);
        assert!(last < 1.08, "{count} agents: {last}");
    }
}

#[test]
fn a_slow_reader_holds_nobody_up() {
    // It is first in the queue, because it lacks the fewest bytes.
    let slow = Agent { rate: GIGABIT / 10.0, bytes: BASE_BYTES / 2.0, ..AGENT };
    let (first, last) = gains(GIGABIT, &[slow, AGENT, AGENT, AGENT]);
    assert!(first < 0.4 && last < 1.07, "{first}, {last}");
    let ends = ends(|_| GIGABIT, &[slow, AGENT, AGENT, AGENT]);
    let three_transfers = 3.0 * BASE_BYTES / (0.9 * GIGABIT);
    assert!(ends[1..].iter().all(|end| *end < 1.05 * three_transfers), "{ends:?}");
}

#[test]
fn a_stalled_reader_holds_nobody_up() {
    for is_stall_silent in [true, false] {
        let stalled = Agent { stall: (20.0, NEVER), is_stall_silent, shares: true, ..AGENT };
        let (first, last) = gains(GIGABIT, &[stalled, AGENT, AGENT, AGENT]);
        assert!(first < 0.45 && last < 1.1, "silent {is_stall_silent}: {first}, {last}");
    }
}

#[test]
fn a_reader_that_has_paused_reads_alone_again() {
    for is_stall_silent in [true, false] {
        let pausing = Agent { stall: (30.0, 35.0), is_stall_silent, shares: true, ..AGENT };
        let (first, last) = gains(GIGABIT, &[pausing, AGENT, AGENT, AGENT]);
        assert!(first < 0.3 && last < 1.02, "silent {is_stall_silent}: {first}, {last}");
    }
}

#[test]
fn a_small_base_overtakes_a_large_one() {
    let small = Agent { bytes: 1e9, start: 20.0, ..AGENT };
    let ends = ends(|_| GIGABIT, &[AGENT, AGENT, small]);
    assert!(ends[2] < 20.0 + 1.6 * 1e9 / GIGABIT, "{ends:?}");
}

#[test]
fn an_agent_that_shares_goes_first() {
    let ends = ends(|_| GIGABIT, &[AGENT, AGENT, Agent { shares: true, ..AGENT }]);
    assert!(ends[2] < 0.6 * ends[0].min(ends[1]), "{ends:?}");
}

#[test]
fn older_agents_delay_nobody_beyond_the_last_byte() {
    let older = Agent { asks: false, ..AGENT };
    let (first, last) = gains(GIGABIT, &[older, AGENT, AGENT, AGENT]);
    assert!(first < 0.55 && last < 1.01, "{first}, {last}");
}

#[test]
fn the_turns_follow_a_link_that_changes() {
    let transfer = BASE_BYTES / GIGABIT;
    let faster = ends(|second| if second < 10.0 { GIGABIT } else { 4.0 * GIGABIT }, &[AGENT; 4]);
    assert!(faster.iter().all(|end| *end < 1.7 * transfer), "{faster:?}");
    let slower = ends(|second| if second < 10.0 { GIGABIT } else { GIGABIT / 2.0 }, &[AGENT; 4]);
    assert!(slower.iter().any(|end| *end < 2.2 * transfer), "{slower:?}");
}
