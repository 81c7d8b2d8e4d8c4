use super::*;

/// The name and CPU of each model with this role.
pub(crate) fn models(role: &str) -> Vec<(&'static str, Cpu)> {
    let rows = include_str!("../../../../tests/data/cpus/models.txt").lines();
    let parse = |row: &'static str| {
        let fields = Vec::from_iter(row.split(" | "));
        let mut cpu = Cpu::of_names(fields[5].split(' '));
        assert_eq!(cpu.names().count(), fields[5].split(' ').count());
        cpu.xcr0 = u64::from_str_radix(&fields[3][2..], 16).unwrap();
        for (number, offset) in fields[4].split(' ').filter_map(|it| it.split_once(':')) {
            let index = MOVABLE.iter().position(|it| it.to_string() == number);
            cpu.offsets[index.unwrap()] = offset.parse().unwrap();
        }
        (fields[1], cpu)
    };
    rows.filter(|it| it.starts_with(role)).map(parse).collect()
}

pub(crate) fn model(name: &str) -> Cpu {
    let mut all = models("laptop").into_iter().chain(models("server"));
    all.find(|it| it.0 == name).unwrap().1
}

fn nehalem() -> Cpu {
    Cpu::of_names(BASELINE[..7].iter().copied())
}

fn job(home: &Cpu, nodes: &[Cpu], limit: Limit, library: &str) -> Needs {
    let mut needs = Needs::subset(home, &home.shared_with(nodes, limit), limit);
    needs.require_if_relevant(Library::at(library).map_or(&[], |it| it.depends_on));
    needs
}

const NUMPY: &str = "/lib/numpy/_core/_multiarray_umath.cpython-311-x86_64-linux-gnu.so";

fn refused_pairs(needs: impl Fn(&Cpu, &[Cpu]) -> Needs) -> Vec<String> {
    let (mut refused, servers) = (Vec::new(), models("server"));
    let all = Vec::from_iter(servers.iter().map(|it| it.1));
    for (laptop, home) in models("laptop") {
        for (server, cpu) in &servers {
            let [alone, among_all] = [&[*cpu][..], &all].map(|nodes| needs(&home, nodes));
            assert_eq!(Needs::from(Cpu::from(alone)), alone);
            assert_eq!(home.lacks(&alone.into()), None);
            let why = cpu.lacks(&alone.into());
            assert_eq!(why, cpu.lacks(&among_all.into()));
            refused.extend(why.map(|_| format!("{laptop}-{server}")));
        }
    }
    refused
}

#[test]
fn every_laptop_can_use_every_server() {
    assert_eq!(refused_pairs(|home, _| Needs::superset(home)).len(), 56);
    let refused =
        |limit, library| refused_pairs(|home, all| job(home, all, limit, library)).join(" ");
    assert_eq!(refused(Limit::Home, "libm.so.6"), "");
    assert_eq!(refused(Limit::Portable, NUMPY), "");
    assert_eq!(
        refused(Limit::Home, NUMPY),
        "Tiger-Broadwell Tiger-Rome Tiger-Milan Zen4-Broadwell Zen4-Rome Zen4-Milan \
         Zen5-Broadwell Zen5-Rome Zen5-Milan"
    );
}

#[test]
fn a_node_below_the_baseline_is_only_for_portable_jobs() {
    let (home, old) = (model("Alder"), nehalem());
    let default = job(&home, &[old], Limit::Home, "");
    assert_eq!(default, job(&home, &[], Limit::Home, ""));
    let why = format!("node 2 {}, which", default.unmet_by(&old).unwrap());
    assert_eq!(
        Vec::from_iter(lacking_in(&why)),
        ["fma", "movbe", "xsave", "osxsave"]
    );
    assert_eq!(
        job(&home, &[old], Limit::Portable, NUMPY).unmet_by(&old),
        None
    );
    let zstd = job(&home, &[old], Limit::Portable, "libzstd.so.1");
    assert_eq!(zstd.unmet_by(&old).unwrap(), "lacks abm");
    assert_eq!(job(&old, &[home], Limit::Home, NUMPY).unmet_by(&home), None);
}

#[test]
fn a_node_that_joins_later_needs_only_what_glibc_has_selected() {
    let (needs, numpy) = (
        Needs::deferred(&model("Alder")),
        Library::at(NUMPY).unwrap(),
    );
    for (_, server) in models("server") {
        assert_eq!(needs.unmet_by(&server), None);
        assert!(needs.on(&server).must_load_at_home(numpy, &server));
    }
    assert!(
        !needs
            .on(&model("Alder"))
            .must_load_at_home(numpy, &model("Alder"))
    );
    assert!(
        Needs::deferred(&model("Zen4"))
            .unmet_by(&model("Rome"))
            .is_some()
    );
}

#[test]
fn adopted_registers_limit_the_nodes() {
    let mut needs = job(&model("Alder"), &[model("Ice")], Limit::Home, "");
    needs.require_registers(0x80);
    assert_eq!(needs.unmet_by(&model("Genoa")), None);
    assert_eq!(needs.unmet_by(&model("Alder")).unwrap(), "lacks avx512f");
}

#[test]
fn an_unknown_layout_is_not_translated() {
    let (home, mut unknown) = (model("Zen4"), model("Genoa"));
    unknown.offsets[0] += 64;
    assert!(
        job(&home, &[unknown], Limit::Portable, "")
            .unmet_by(&unknown)
            .is_some()
    );
    assert!(
        job(&unknown, &[home], Limit::Portable, "")
            .unmet_by(&home)
            .is_some()
    );
    assert!(
        Needs::superset(&model("Ice"))
            .unmet_at_restart(&unknown)
            .is_some()
    );
    assert_eq!(
        Needs::superset(&model("Ice")).unmet_at_restart(&model("Genoa")),
        None
    );
}

/// It compares the encoded form directly, and would drop registers.
#[test]
fn an_earlier_release_refuses_only_a_subset() {
    let home = model("Zen2");
    assert_eq!(home.lacks_features(&Needs::deferred(&home).into()), None);
    let why = home.lacks_features(&Needs::baseline(&home).into());
    assert!(is_from_earlier_release(&why.unwrap()));
}
