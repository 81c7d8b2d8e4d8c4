needs setpriv
cd $MOSIX_ROOT
head -c 20000 /dev/zero >data; chmod a+r data
# Prints how many reads its deputy has made for the file that is named, or for standard input.
reader='@ARGV and open STDIN, shift; syscall 2, $path = "/proc/self/migrate", 0101, 2;
    1 while sysread STDIN, $_, 10; syscall 2, $path, 0101, 0; open IO, "/proc/$$/io"; print map /^syscr: (.*)/, <IO>'
reads() { setpriv --reuid=65534 --regid=65534 --clear-groups mosrun -L perl -e "$reader" "$@"; }
opened=$(reads data) inherited=$(reads <data)
[ $inherited -gt $((opened + 1000)) ] || fail "$opened reads of its own file, $inherited of an inherited one"
