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

# No date has make rebuild a target without prerequisites. Unchanged files are left alone.
echo earlier | tee log >source; touch -r input source
printf 'target:\n\t: >$@\n\ttool >>$@ 3>>log 4<>source\n' >Makefile
rebuilds make; says "/target may be incomplete, and has been renamed"
[ "$(cat log)" = earlier ] || fail "the log is gone"
[ -e source ] && [ ! source -ot input ] && ! grep "source may be incomplete, and" said ||
    fail "an unchanged file is taken for an output"

# An older target is overwritten, or appended to.
for recipe in 'tool >$@' ': >$@; tool 1<>$@' 'tool >>$@'; do
    echo old >target
    printf 'target:\n\t%s\n' "$recipe" >Makefile
    start -L -2 make -B; lose; ends 137
    make >/dev/null && [ "$(echo $(cat target))" = "1 2" ] || fail "$recipe: $(cat target said)"
done
[ "$(echo $(cat target.incomplete-$p))" = "old 1" ] || fail "the earlier data is gone"

# One that is updated in place cannot be told from a database.
printf '0\n0\n' >target; touch -d '2 days ago' target
printf 'target: input\n\ttool 1<>$@\n' >Makefile
rebuilds make; says "/target may be incomplete, and may belong to an older database; it has only been dated 1970"

# Nor can one that an earlier recipe has created.
printf 'target: first\n\ttool >$@ 3<>rows.db 4>>rows\nfirst:\n\techo a | tee rows >rows.db; sleep 0.1; touch $@\n' >Makefile
rebuilds make; says "/rows may be incomplete, and has been renamed .*; rename it back unless it is a target"
[ "$(cat rows.db)" = a ] || fail "the database is gone: $(cat said)"

# A journal stays with its database, whether that is older than the build or not.
echo rows >old.db
printf 'target:\n\ttool 1<>$@ 3<>old.db 4<>old.db-wal 5<>new.db 6<>new.db-wal\n' >Makefile
rebuilds make
ls old.db new.db.incomplete-$p new.db.incomplete-$p-wal >/dev/null && [ ! -e old.db-wal.incomplete-$p ] ||
    fail "a journal is separated: $(cat said)"

# The longest name, a name that is not UTF-8, and a new name that is taken.
long=$(printf %0255d 0) odd=$(printf 'odd\377')
printf 'target:\n\techo mine >$@.incomplete-$$PPID; tool >$@ 3>>%s 4>>%s\n' $long $odd >Makefile
rebuilds make; says "/target may be incomplete, and has been renamed to .*/target.incomplete-$p-2"
[ "$(cat target.incomplete-$p)" = mine ] || fail "a file is overwritten"
ls 000*.incomplete-$p $odd.incomplete-$p >/dev/null || fail "$case: $(cat said)"

if [ "$(id -u)" != 0 ]; then
    mkdir fixed; : >fixed/target; chmod a-w fixed
    printf 'target:\n\ttool >fixed/$@\n' >Makefile
    start -L -2 make; lose; ends 137; chmod u+w fixed
    says "/target may be incomplete, and cannot be renamed (Permission denied.*only been dated 1970"
fi

# ninja's log still has the entry of the first build, and with restat it ignores the time of the target.
printf 'rule run\n command = tool >>$out\n restat = 1\nbuild target: run input\n' >build.ninja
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

# make is killed for its cut output before it has reported its own loss. The order of the reports varies.
# The stopped shell makes none, and its end cannot be hidden.
printf 'target:\n\ttool >$@\n' >Makefile
for round in $(seq 12); do
    rm -f target; start -L -2 sh -c 'make -k 2>&1 | cat'; until_ok test -e waiting
    kill -STOP $p; lose; ends 137
    [ ! -e target ] || fail "$case, round $round: the target is kept: $(cat said)"
    [ $(grep -c "delete any other target" said) = 1 ] || fail "$case, round $round: $(cat said)"
done

# Only the host of the reader is lost. make on the same node cleans up, so a log keeps its name.
printf 'target:\n\texec 3>>history; echo new >&3; echo 1 >$@; sleep 100\n' >Makefile
rm -f target; start sh -c '(until [ -e go ]; do sleep 0.1; done; exec mosrun -L -2 make) | tool >/dev/null'
until_ok test -e waiting; host=$(pgrep -f '^mos-host' -P $(pgrep -d, -P $PPID))
touch go; until_ok test -s target; kill -9 $host; ends 137
[ ! -e target ] && [ "$(cat history)" = new ] || fail "$case: $(ls; cat said)"
