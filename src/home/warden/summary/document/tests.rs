use super::*;
use crate::home::warden::summary::obstacle::{Kind, Obstacle};

const HOSTILE: &str = "</title></pre>\"><script>alert(1)</script>";
const DAY: f64 = 86_400.0;

/// A day of 1,000 workers, whose values change in every interval.
fn large(servers: u32) -> Document {
    let mut timeline = Timeline::new(Ipv4Addr::from(0));
    let (mut seed, seconds) = (1u64, 120.0);
    let mut random = move || {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 40) as f64 / f64::from(1 << 24)
    };
    for step in 0..(DAY / seconds) as u32 {
        let start = f64::from(step) * seconds;
        let present = 1000.0 / f64::from(servers) * seconds;
        let busy = if step % 240 > 200 { 0.1 } else { 0.7 };
        let activity = |node: u32| {
            let activity = Activity {
                present,
                computing: present * (busy + 0.1 * random()),
                waiting_for_cpu: present * 0.05 * random(),
                waiting_for_home: present * (0.75 - busy + 0.1 * random()),
                sent: 1e9 * random(),
                received: 1e10 * random(),
                memory: (1e11 * (1.0 + random())) as u64,
                ..Activity::default()
            };
            (Ipv4Addr::from(node), activity)
        };
        timeline.add(start..start + seconds, (0..=servers).map(activity));
        let node = Ipv4Addr::from(1 + (random() * f64::from(servers)) as u32);
        timeline.on_arrival(start, node);
        if step % 5 == 0 {
            timeline.on_loss(timeline::Loss {
                seconds: start,
                node,
                pid: 7,
                was_recovered: true,
            });
        }
    }
    let summary = Report {
        elapsed_seconds: DAY,
        available_cpus: 1000,
        link_test_bytes: 66_800_000,
        obstacle: Some(Obstacle {
            kind: Kind::KeptHome,
            cause: HOSTILE.into(),
            remedy: "close the file",
        }),
        notes: vec![HOSTILE.into()],
        ..Report::default()
    };
    let label = |node: Ipv4Addr| Label {
        node: node.to_bits().to_string(),
        host: (node.to_bits() == 1).then(|| HOSTILE.into()),
    };
    let job = (vec![HOSTILE.into()], State::of_wait_status(9));
    Document::new(job, summary, &timeline, label)
}

/// The pages are kept in `$MOS_SCREENSHOTS`, if that is set.
#[test]
fn a_day_of_a_thousand_workers_stays_small_and_its_strings_stay_text() {
    for servers in [16, 1000] {
        let document = large(servers);
        let (json, page) = (document.render(true), document.render(false));
        // A day fills two thirds of the intervals.
        assert!(
            json.len().max(page.len()) < 3_000_000,
            "{} {}",
            json.len(),
            page.len()
        );
        assert!(!page.contains("<script") && page.contains("&quot;&gt;&lt;script&gt;alert(1)"));
        assert!(page.contains("killed by signal 9") && page.contains("44 later losses"));
        assert!(page.contains("<li>66.8 MB of home") && page.contains("measured the links"));
        if let Some(directory) = std::env::var_os("MOS_SCREENSHOTS") {
            let file = std::path::Path::new(&directory).join(format!("report-{servers}.html"));
            std::fs::write(file, page).unwrap();
        }
    }
}

#[test]
fn the_last_interval_takes_the_remainder() {
    assert_eq!(lengths(2.25, 1.0), [1.0, 1.25]);
    assert_eq!(lengths(2.75, 1.0), [1.0, 1.0, 0.75]);
    assert_eq!(lengths(0.0, 1.0), [1e-3]);
}
