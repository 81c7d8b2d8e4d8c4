all_wait() { [ $(ls waiting | wc -l) = 8 ]; }
lose_all() { until_ok all_wait; touch lost; node_dies; }
names_all_files() { for n in 0 1 2 3 4 5 6 7; do says "/part$n\b"; done; }

start --workers=8 --retry-tasks -L -h $python $data/crowd.py; lose_all; ends 0; prints "sum 28"
says "^mosrun: Lost communication with $(address 2): 8 processes (python.*) were lost on "
names_all_files
[ $(wc -l <said) = 1 ] || fail "$(cat said)"

# The job ends with these processes, and the reader of its standard error still gets all messages.
rm -rf waiting lost part? said; mkdir waiting; mkfifo pipe
cat pipe >said & reader=$!
mosrun -L -h perl -e '
    for $n (0..7) {
        next if fork;
        syscall 2, $path = "/proc/self/migrate", 0101, 2;
        open PART, ">>part" . $n % 2; mkdir "waiting/$n"; sleep;
    }
    1 while wait > 0' 2>pipe >/dev/null & p=$!
lose_all; ends 0; wait $reader
says "^mosrun: process [0-9]* (perl) was lost on "; says "^mosrun: 6 more processes (perl) were lost on "
for n in 0 1; do says "^mosrun: process .*/part$n\b"; done
[ $(grep -c "Lost communication" said) = 2 ] || fail "$(cat said)"

# Each process that has a standard error of its own gets the line there.
mkfifo errors
cat errors >own & reader=$!
start -L -h perl -e '
    open ERRORS, ">errors"; mkdir "waiting";
    for $n (0..7) {
        next if fork;
        open STDERR, ">&ERRORS"; syscall 2, $path = "/proc/self/migrate", 0101, 2;
        mkdir "waiting/$n"; sleep;
    }
    1 while wait > 0'
lose_all; ends 0; wait $reader
[ $(grep -c "Lost communication" own) = 8 ] || fail "$(cat own)"
