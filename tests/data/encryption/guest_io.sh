# Runs tests/data/mail/busy.c ($2) on two nodes of mos ($1), with signals.
cd "$(mktemp -d)" || exit
export MOS_PLAYGROUND_ENCRYPTION=required CHILD_NODE=3
export MOS_LOG=warn,mos::guest::traffic=trace MOS_LOG_FILE="$PWD/log"
exec "$1" playground -n 3 --no-balance -- sh -exc '
    for arguments in "pipe 1 20000" "mail 1 20000"; do
        : >log
        mosrun -L -2 "$0" $arguments
        grep -c "has sent [1-9]" log
        grep -c "and received [1-9]" log
    done' "$2"
