//! Configuration files of earlier releases, which every later one must read.

use std::path::{Path, PathBuf};

use mos::config::{
    BatchConf, BestNode, Encryption, FreezeConf, Hosts, MosrunConf, NodeMap, Partner, Paths,
    PrivateConf, QueueConf, UserView, read_ports,
};

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/data/stored")
        .join(name)
}

#[test]
fn files_of_the_first_release_say_what_they_said() {
    let map = NodeMap::read(&file("mosix.map"), &Hosts::default()).unwrap();
    assert_eq!((map.ranges.len(), map.aliases.len()), (1, 0));
    let view = UserView::read(&file("userview.map"), &Hosts::default()).unwrap();
    assert_ne!(view, UserView::default());
    let partners = Partner::read_all(&file("partners"), &Hosts::default()).unwrap();
    let [partner] = &partners[..] else {
        panic!("{partners:?}");
    };
    assert_eq!(
        (partner.priority, partner.can_go, partner.can_take),
        (50, true, true)
    );
    let ports = read_ports(&file("ports")).unwrap();
    assert_eq!((ports.tcp, ports.udp), (25300, 25300));
    let freeze = FreezeConf::read(&file("freeze.conf")).unwrap();
    let policy = freeze.policy.unwrap();
    assert_eq!(
        (policy.red, policy.blue, policy.slice),
        (Some(6.0), 4.0, 20)
    );
    assert_eq!(freeze.dirs, [("/freeze".into(), 1.0)]);
    let mosrun = MosrunConf::read(&file("mosrun.conf")).unwrap();
    assert_eq!((mosrun.best, mosrun.need_memory), (BestNode::User, false));
    PrivateConf::read(&file("private.conf")).unwrap();
}

#[test]
fn queue_batch_and_encryption_settings_keep_their_meaning() {
    let path = file("queue.conf");
    let text = std::fs::read_to_string(&path).unwrap();
    let (queue, errors) = QueueConf::parse(&text, &path, &Paths::under(file("")));
    assert!(errors.is_empty(), "{errors:?}");
    let expected = QueueConf {
        fair_share: true,
        weights: [(1000, 3)].into(),
        privileged: [0, 1001].into(),
        urgent: 2,
        out_of_order: 1,
        max_running: Some(100),
        user_run: false,
    };
    assert_eq!(queue, expected);
    let batch = BatchConf::read(&file("batch.conf")).unwrap();
    assert!(batch.accept && batch.root);
    assert_eq!(
        Encryption::read(&file("encryption")).unwrap(),
        Encryption::Required
    );
}
