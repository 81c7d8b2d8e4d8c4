needs prlimit
# It maps memory on node 2, and then makes a syscall that works only at home.
cat >grower <<'END'
#!/usr/bin/perl
syscall 9, 0, 1 << 30, 3, 0x22, -1, 0;
mkdir "waiting";
select undef, undef, undef, 0.02 until -e "go";
syscall 101, 3, 1, 0, 0;
print "returned\n";
END
chmod +x grower
for option in -L --survive; do
    start $option -L -2 grower; until_ok test -e waiting
    # This limits only the deputy.
    prlimit --pid $p --as=$((512 << 20)); touch go
    ends 137; says "Cannot allocate memory"
done
