//! Recognizes Python's interpreters before they run the hook that announces them.

use crate::home::warden::exec::arguments;
use crate::sys::seccomp::Notification;

/// A part of the command that starts a resource tracker, as in `sitecustomize.py`.
const TRACKER_COMMAND: &str = "resource_tracker import main";
/// The interpreter's options come before `-c`.
const MAX_OPTIONS: usize = 64;
/// The kernel's `MAX_ARG_STRLEN`.
const MAX_LENGTH: usize = 128 << 10;

pub(super) fn is_interpreter(program: &[u8]) -> bool {
    let name = program.rsplit(|byte| *byte == b'/').next();
    name.is_some_and(|it| it.starts_with(b"python"))
}

/// Whether the arguments of an interpreter's execve(2) make it a resource tracker.
pub(super) fn starts_tracker(call: &Notification) -> bool {
    is_tracker(arguments(call, MAX_LENGTH).map_while(Result::ok))
}

/// multiprocessing passes the parent's options, then `-c` and its command. Takes no argument after a script's name.
fn is_tracker(mut arguments: impl Iterator<Item = Vec<u8>>) -> bool {
    for _ in 0..MAX_OPTIONS {
        match arguments.next().as_deref() {
            Some(b"-c") => {
                let command = arguments.next().unwrap_or_default();
                return String::from_utf8_lossy(&command).contains(TRACKER_COMMAND);
            }
            // The next argument is the option's value.
            Some(b"-W" | b"-X") => drop(arguments.next()),
            Some([b'-', _, ..]) => {}
            _ => break,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMAND: &str = "from multiprocessing.resource_tracker import main;main(3)";

    fn recognizes(arguments: &[&str]) -> bool {
        is_tracker(arguments.iter().map(|it| it.as_bytes().to_vec()))
    }

    #[test]
    fn a_tracker_is_recognized_after_the_options_of_its_parent() {
        assert!(recognizes(&["-c", COMMAND]));
        assert!(recognizes(&["-I", "-Werror", "-X", "dev", "-c", COMMAND]));
        assert!(!recognizes(&["-I", "-c", "pass"]));
        assert!(!recognizes(&["-c"]));
    }

    #[test]
    fn the_arguments_of_a_script_or_module_do_not_make_it_a_tracker() {
        assert!(!recognizes(&["-B", "script.py", "-c", COMMAND]));
        assert!(!recognizes(&["-m", "module", "-c", COMMAND]));
        assert!(!recognizes(&["-", "-c", COMMAND]));
    }
}
