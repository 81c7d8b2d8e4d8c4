# It has no other effect between its lines and the loss, so only those lines can cause a recovery point.
cat >rows <<'END'
#!/usr/bin/perl
$| = 1;
syscall 2, $path = "/proc/self/migrate", 0101, 2;
print "$_\n" for 1 .. 200;
select undef, undef, undef, 0.02 until -e "lost";
print "end\n";
END
chmod +x rows
launcher="$python $data/launcher.py"
recovers() {
    case=$*; rm -f lost out; "$@" >out 2>said & p=$!
    until_ok grep -x 200 out; node_dies; touch lost; ends 0
}
is_native() { { seq 200; echo end; } | cmp -s - out; }
exact() { recovers "$@"; is_native || fail "$case: $(grep -c . out) lines; $(grep mosrun out said)"; }

exact mosrun --survive $launcher plain rows
exact mosrun --survive $launcher controlling rows
exact $launcher controlling mosrun --survive $launcher controlling rows
exact $launcher plain mosrun --survive rows
# The user's terminal needs no points. An optional one can happen to precede the last line.
for attempt in $(seq 10); do
    recovers $launcher controlling mosrun --survive rows
    grep -q "may repeat" out && break
    is_native || fail "$case: no notice"
    false
done || fail "each line on the user's terminal has had a recovery point"
