//! The command line of a job. Its program is escaped, so that it can be told from the arguments.

pub(crate) fn escape(program: &str) -> String {
    program.replace('\\', r"\\").replace(' ', r"\ ")
}

/// The first word of a job's command, in which a backslash escapes a character.
pub(crate) fn program(command: &str) -> &str {
    let mut is_escaped = false;
    let end = command.find(|it| {
        let is_end = it == ' ' && !is_escaped;
        is_escaped = it == '\\' && !is_escaped;
        is_end
    });
    &command[..end.unwrap_or(command.len())]
}

/// The command as it is shown.
pub(crate) fn unescape(command: &str) -> String {
    let (program, arguments) = command.split_at(program(command).len());
    program.replace(r"\ ", " ").replace(r"\\", r"\") + arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaping_is_reversed_and_leaves_the_arguments_alone() {
        for name in ["plain", "/My Projects/run", r"a\ b", r"ends\", r"two\\ "] {
            let command = format!(r"{} x\ y", escape(name));
            assert_eq!(unescape(program(&command)), name);
            assert_eq!(unescape(&command), format!(r"{name} x\ y"));
        }
    }
}
