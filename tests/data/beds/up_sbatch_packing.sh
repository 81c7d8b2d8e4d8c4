# Part of up_sbatch.sh: the last tasks of a pool.
cat >/run/bed/tail.py <<'END'
import multiprocessing, os, pathlib
def task(_):
    while not os.path.exists("tail.end") and not os.path.exists(f"tail.{os.getpid()}"):
        sum(range(3_000_000))
with multiprocessing.get_context("fork").Pool(4) as pool:
    pathlib.Path("tail.root").write_text(os.environ["MOSIX_ROOT"])
    pathlib.Path("tail.pids").write_text("".join(f"{it.pid}\n" for it in multiprocessing.active_children()))
    pool.map(task, range(4), 1)
END
start tail 1 mos up --sbatch '-c 2' --jobs 2 --idle-timeout 5s -- /usr/bin/python3 /run/bed/tail.py
await are_at tail "2 2 3 3"
# One task ends on each node.
for pid in $(me env MOSIX_ROOT="$(cat tail.root)" mosps -p "$(paste -sd , tail.pids)" | awk 'NR > 1 && !seen[$3]++ { print $1 }'); do
    touch "tail.$pid"
done
logs tail "has left: it is idle"
await has_jobs RUNNING
places tail | grep -Eqx '(2 2 2|3 3 3) here' || fail "the workers are at $(places tail)"
touch tail.end
ended tail 0
is_over
echo "the last tasks share one job"
