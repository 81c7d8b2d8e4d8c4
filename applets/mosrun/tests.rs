use super::*;

fn parse_with(options: Options, args: &[OsString]) -> Result<Wanted, Mistake> {
    parse(options, &mut JobOptions::default(), args)
}

fn parsed(line: &str) -> Result<Options, Mistake> {
    let args: Vec<OsString> = line.split_whitespace().map(OsString::from).collect();
    match parse_with(Options::default(), &args)? {
        Wanted::Run(options) => Ok(options),
        other => panic!("{other:?}"),
    }
}

fn node(line: &str) -> Location {
    parsed(line).unwrap().start
}

#[test]
fn nodes_are_named_in_many_ways() {
    let named = |name: &str| Location::Node(name.into());
    assert_eq!(node("-rbig prog"), named("big"));
    assert_eq!(node("-r big prog"), named("big"));
    assert_eq!(node("-10.0.0.7 prog"), named("10.0.0.7"));
    assert_eq!(node("-3 prog"), named("3"));
    assert_eq!(node("-3 -h prog"), Location::Home);
    assert_eq!(node("-b prog"), Location::Best);
    assert!(parsed("-70000 prog").is_err());
    assert!(parsed("-1.2.3 prog").is_err());
}

#[test]
fn what_follows_the_program_is_the_programs() {
    let options = parsed("-e -L prog -l -5 --help").unwrap();
    assert_eq!((options.unsupported, options.lock), (Some(1), Some(true)));
    assert_eq!(options.program, ["prog", "-l", "-5", "--help"]);
    assert_eq!(parsed("-F -- -odd").unwrap().program, ["-odd"]);
}

#[test]
fn the_administrators_wishes_give_way_to_what_is_said() {
    let wishes = MosrunConf {
        best: BestNode::Default,
        unsupported: Some(2),
        need_memory: false,
        portable: true,
        no_learning: false,
        no_intercept: false,
    };
    let with = |line: &str| {
        let args: Vec<OsString> = line.split_whitespace().map(OsString::from).collect();
        match parse_with(beginning(&wishes), &args) {
            Ok(Wanted::Run(options)) => options,
            other => panic!("{other:?}"),
        }
    };
    let silent = with("prog");
    assert_eq!(
        (silent.start, silent.unsupported),
        (Location::Best, Some(2))
    );
    assert_eq!(silent.portable, Some(true));
    assert_eq!(with("--no-portable prog").portable, Some(false));
    let loud = with("-h -u prog");
    assert_eq!((loud.start, loud.unsupported), (Location::Home, Some(0)));
}

#[test]
fn letters_can_share_a_word() {
    let options = parsed("-Fewm100 -d 50 -zcG prog").unwrap();
    assert!(options.force && options.args_from_zero);
    assert_eq!(
        (options.unsupported, options.needmem, options.decay),
        (Some(2), Some(100), Some(50))
    );
    assert_eq!(
        (options.cpujob, options.freezable),
        (Some(true), Some(true))
    );
    assert_eq!(parsed("-n -g -l prog").unwrap().cpujob, Some(false));
    let private = parsed("-eX/a -X /b/ prog").unwrap().private;
    assert_eq!(private.names(), ["/a", "/b"]);
}

#[test]
fn checkpoints_are_named_and_gone_on_from() {
    let options = parsed("-Crun.4 -N3 -A 60 prog").unwrap();
    let how = options.checkpoints;
    assert_eq!(how.file.as_deref(), Some("run.4"));
    assert_eq!((how.limit, how.interval), (3, 60));
    let args = ["-2", "-R", "run.4", "-O1=out"].map(OsString::from);
    let Ok(Wanted::Restart(file, others, place)) = parse_with(Options::default(), &args) else {
        panic!("-R");
    };
    assert_eq!((file, others[&1].as_str()), ("run.4".into(), "out"));
    assert_eq!(place.start, Location::Node("2".into()));
}

#[test]
fn a_wrapper_lets_its_users_at_checkpoints() {
    let wanted = |letter| {
        parse_with(
            Options::default(),
            &["-p", letter, "run.4"].map(OsString::from),
        )
    };
    assert!(matches!(wanted("-R"), Ok(Wanted::Restart(_, _, place)) if place.wrapped));
    assert!(matches!(wanted("-I"), Ok(Wanted::Inspect(_, _, place)) if place.wrapped));
}

#[test]
fn mistakes_are_named() {
    for line in [
        "",
        "-e",
        "-y prog",
        "-mlots prog",
        "-d 10001 prog",
        "-m",
        "-S0 list",
        "-S30001 list",
        "-S list",
        "-S2",
        "-S2 list more",
        "-S2 -m262144 list",
        "-N x prog",
        "-A10000001 prog",
        "-O1=a prog",
        "-R file prog",
        "-R file -e",
        "-I file -S2 list",
        "-X tmp prog",
        "-X /etc prog",
    ] {
        assert!(parsed(line).is_err(), "{line}");
    }
}

#[test]
fn a_queue_has_the_options_of_its_commands() {
    for line in [
        "-b -S20 -m5 list,failed",
        "-bS20 -m5 list,failed",
        "-bm5 -S 20 list,failed",
    ] {
        let args: Vec<OsString> = line.split_whitespace().map(OsString::from).collect();
        let Ok(Wanted::Queue(20, options)) = parse_with(Options::default(), &args) else {
            panic!("{line}")
        };
        assert_eq!((options.start, options.needmem), (Location::Best, Some(5)));
        assert_eq!(options.program, ["list,failed"]);
    }
    let from_input = ["-S2", "-,failed"].map(OsString::from);
    assert!(matches!(
        parse_with(Options::default(), &from_input),
        Ok(Wanted::Queue(2, _))
    ));
}
