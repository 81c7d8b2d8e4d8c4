needs make ninja
unset BASH_ENV MAKEFLAGS
touch -d yesterday input
# make or ninja is lost together with its recipe, and so can delete nothing.
rebuilds() {
    start -L -2 "$@"; lose; ends 137; says "($1) was lost"
    "$@" >/dev/null && [ "$(echo $(cat target))" = "1 2" ] || fail "$case: $(cat target said)"
    [ -s said ] && [ -e out ] || fail "$case: the output of the build has been renamed"
    rm target
}

printf 'target:\n\ttool >$@\n' >Makefile
rebuilds make; says "/target may be incomplete, and has been renamed"
[ "$(cat target.incomplete-$p)" = 1 ] || fail "the data is gone"

echo earlier >log
printf 'target: input\n\t: >$@\n\ttool >>$@ 3>>log\n' >Makefile
rebuilds make; says "/target may be incomplete, and has been dated"
[ "$(cat log)" = earlier ] || fail "the log is gone"

# ninja's log still has the entry of the first build.
printf 'rule run\n command = tool >$out\nbuild target: run input\n' >build.ninja
ninja >/dev/null; rm target
rebuilds ninja

# The job does not end before its files are safe from the next build.
printf 'target:\n\ttool >$@\n' >Makefile
start -L -2 sh -c 'make; :'; lose; wait $p
[ ! -e target ] || fail "$case: the target is kept: $(cat said)"

# make announces a deletion first, so it needs a reader for its output.
printf 'target:\n\ttool | cat >$@\n' >Makefile
start sh -c 'make 2>&1 | cat'; until_ok test -s target; lose; wait $p
[ ! -e target ] || fail "$case: the target is kept: $(cat said)"
printf 'target:\n\t(echo 1; until [ -e go ]; do sleep 0.1; done; echo note >&2; echo 2) >$@\n' >Makefile
start sh -c 'make 2>&1 | tool >/dev/null'; until_ok test -s target; lose
until_ok grep "Lost communication" said; touch go; ends 137
[ ! -e target ] || fail "$case: the target is kept: $(cat said)"

# The caller of a build is lost, and the build is not.
cat >launch <<'END'
#!/usr/bin/perl
exec @ARGV unless fork;
select undef, undef, undef, 0.05 until -s "target";
syscall 2, $path = "/proc/self/migrate", 0101, 2;
mkdir "waiting";
wait;
END
chmod +x launch
printf 'target:\n\techo 1 >$@; sleep 100; echo 2 >>$@\n' >Makefile
start sh -c 'launch make; ls target'; lose; ends 2
says "(make) is killed with its descendants: its caller has been lost"

# The script is killed for its cut output, and with it the subshell whose failure would end the build.
echo '{ cat <(tool) >target; echo end; } | cat' >recipe.sh
printf 'rule run\n command = bash -e recipe.sh\nbuild target: run input\n' >build.ninja
rm -f target; start ninja; until_ok test -s target; lose; wait $p
says "(ninja) is killed with its descendants: process [0-9]* (bash) must be killed"
[ ! -e target ] || fail "$case: the target is kept: $(cat said)"
