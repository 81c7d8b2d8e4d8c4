fails() { start "$@"; lose; ends 137; prints ""; says "a shell would take"; says "Lost communication"; }
for shell in sh bash; do
    fails $shell -c 'tool | wc -l'
    fails $shell -c 'n=$(tool; :); echo $n'
done
fails bash -c 'wc -l <(tool)'
fails sh -c 'tool 2>&1 >part | wc -l'
fails perl -e 'print `tool 2>&1 | wc -l`; kill $?, $$'
# The shell ignores the status of a process that passes the failure on.
fails sh -c 'xargs tool </dev/null | wc -l'
fails sh -c 'xargs sh -c "tool | cat" </dev/null | wc -l'
fails bash -o pipefail -c 'wc -l <(tool | cat)'

printf '%s\n' 'tool | wc -l' 'echo next' >commands
start -S1 commands,failed; lose; ends 1; prints next
[ "$(cat failed)" = 'tool | wc -l' ] || fail "$(cat failed)"

start mospipe tool 'wc -l'; lose; ends 137

needs make
printf 'target:\n\ttool | cat >target\n' >Makefile
start make; until_ok test -s target; lose; ends 143
[ ! -e target ] || fail "make has kept an incomplete target"
