# Part of up_sbatch.sh: the rows of tests/bench/allocations.sh.
cp "${scenario%/*}/../../bench/jobs/allocated.py" /run/bed
job="${PYTHON:-/usr/bin/python3} /run/bed/allocated.py"
PATIENCE=3000
timed() {
    began=$(date +%s%3N)
    exits 0 "$@"
    echo "$(($(date +%s%3N) - began)) ms: $*"
    await has_jobs
}

sides="mos dask"
for row in $ROWS; do
    case $row in
    single)
        start job 1 mos up --sbatch '-t 2 -c 1' -- --summary $job single 420
        await has_logged job 2 "has left: its successor has started"
        partition DOWN
        logs job "frozen until a node has room"
        sleep 60
        partition UP
        ended job 0
        cat job.log
        ;;
    lines)
        timed mos up --sbatch '-t 2 -c 1' --jobs 2 -- --summary $job lines
        cat "$D/out"
        ;;
    joblib)
        for side in $sides; do
            case $side in
            mos) timed mos up --sbatch '-t 2 -c 1' --jobs 2 -- $job joblib ;;
            dask) timed $job joblib dask ;;
            esac
        done
        sides="${sides#* } ${sides% *}"
        ;;
    *) fail "no such row: $row" ;;
    esac
done
