report="(tool) was lost on $(address 2): .*--survive"
for script in 'tool 2>/dev/null; :' 'exec 3>&2 2>/dev/null; tool; echo end >&3' 'exec 2>&-; tool; :'; do
    start sh -c "$script"; lose; ends 0; says "^mosrun: process [0-9]* $report"
done

start sh -c 'tool >first 3>>second 4<tool; :'; lose; ends 0
says "; $(pwd -P)/first, $(pwd -P)/second may be incomplete"
start sh -c 'tool | cat >third'; until_ok test -s third; lose; ends 137; says "/third may be incomplete"

# Standard error is a full pipe.
rm -r waiting lost; mkfifo pipe
mosrun perl -e 'syswrite STDERR, "\n" x fcntl STDERR, 1032, 0; system "exec tool 2>&-"' >out 2>pipe & p=$!
exec 3<pipe; lose; ends 0; grep . <&3 >said; says "$report"
