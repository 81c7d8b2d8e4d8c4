# Root can inspect every process, so the jobs run as an ordinary user.
needs setpriv timeout
dir=$(mktemp -d); trap 'rm -r $dir' EXIT
cp tool $dir; chmod 777 $dir; cd $dir; PATH=$dir:$PATH XDG_CACHE_HOME=$dir/cache
if [ $UID = 0 ]; then
    chmod 711 $MOS_PLAYGROUND
    mosrun() { exec setpriv --reuid 65534 --regid 65534 --clear-groups mosrun "$@"; }
fi
# Runs a command until it succeeds, at most $1 times. It makes itself undumpable at its "start" or "end".
cat >wrap <<'END'
#!/usr/bin/perl
($tries, $when, @command) = @ARGV;
syscall 157, 4, 0 if $when eq "start";
1 while system(@command) && --$tries;
syscall 157, 4, 0;
exit !!$?;
END
chmod +x wrap

fails() { start "$@"; lose; ends 137; prints ""; says "a shell would take"; }
wrappers=('timeout 100' 'env timeout 100 xargs -a /dev/null' 'xargs -a /dev/null timeout 100' 'wrap 1 end' 'wrap 1 start'
    'timeout 100 wrap 1 start timeout 100')
[ ! -x /usr/bin/time ] || wrappers+=('/usr/bin/time -o /dev/null')
for wrapper in "${wrappers[@]}"; do
    fails sh -c "$wrapper tool | wc -l"
    fails bash -c "set -e; n=\$($wrapper tool | wc -l); echo \$n"
done
fails bash -c 'wc -l <(timeout 100 tool)'
fails sh -c 'echo $(timeout 100 sh -c tool)'

start sh -c 'wrap 2 end tool | uniq'; lose; ends 0; prints "1 2"
start sh -c 'until timeout 100 wrap 1 start tool >part; do :; done; cat part'; lose; ends 0; prints "1 2"
