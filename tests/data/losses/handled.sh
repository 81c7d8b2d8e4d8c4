works() { start "$@"; lose; ends 0; until_ok grep 2 out; prints "1 2"; says "was lost"; }
retry='until tool >part; do :; done; cat part'
works sh -c "$retry"
works perl -e 'do { $text = `tool && true` } while $?; print $text'
works bash -c 'exec > >(uniq); until tool; do :; done'
# Only the shell of a pipeline is killed.
works perl -e '1 while system "tool | sort"'
works perl -e 'do { $text = `exec bash -o pipefail -c "tool | cat"` } while $?; print $text'
works perl -e 'do { $text = `tool | cat` } while $?; print $text'
works sh -c 'until sh -c "tool | sort"; do :; done'

# An interactive shell outlives its pipeline.
rm -r waiting lost
printf '%s\n' 'tool | wc -l >count' 'echo $? >out; exit 0' >typed
$python -c 'import os, pty
pid, terminal = pty.fork()
pid or os.execvp("mosrun", "mosrun bash --norc --noediting +o history".split())
os.write(terminal, open("typed", "rb").read())
exit(os.wait()[1] != 0)' & p=$!
lose; ends 0; prints 137; [ ! -s count ] || fail "wc has counted"

works sh -c "($retry) | cat"
# A pipe for its errors does not hide its status.
works sh -c "($retry) 2>&1 | grep -x ."
works bash -c 'until tool >part 2> >(cat >&2); do :; done; cat part'
# The writer closes its output, and waits for the reader to finish.
works sh -c "($retry; exec >&-; until [ -e go ]; do sleep 0.1; done) | (cat; touch go)"
