needs make
unset BASH_ENV MAKEFLAGS
# Like gcc -pipe, it runs two passes. The second is at home, and opens the target only at the end of its input.
cat >driver <<'END'
#!/usr/bin/perl
pipe IN, OUT;
unless (fork) {
    close OUT;
    syscall 2, $path = "/proc/self/migrate", 0101, 0;
    open PID, ">reader"; print PID $$; close PID;
    @lines = <IN>;
    open TARGET, ">target"; print TARGET @lines; close TARGET;
    exit;
}
select undef, undef, undef, 0.05 until -s "reader";
unless (fork) { open STDOUT, ">&OUT"; exec "tool" }
close OUT;
$status |= $? while wait > 0;
exit !!$status;
END
chmod +x driver
printf 'target:\n\tdriver\n' >Makefile
lose_first_pass() {
    rm -f reader target; start -L -2 make; until_ok test -e waiting; touch lost
    kill -9 $(pgrep -x tool | grep -vxF "$(mosps -A | awk '{ print $1 }')") || fail "tool is not remote"
    until_ok grep "(tool) was lost" said
}
is_stopped() { grep -q 'State:.T' /proc/$(cat reader)/status; }

# make is found to be lost only after the first pass.
lose_first_pass; until_ok is_stopped; node_dies; ends 137
make >/dev/null && [ "$(echo $(cat target))" = "1 2" ] || fail "the target is kept: $(cat target said)"

# make outlives the loss, so the second pass continues.
lose_first_pass; ends 143
[ ! -e target ] || fail "the target is kept: $(cat said)"
