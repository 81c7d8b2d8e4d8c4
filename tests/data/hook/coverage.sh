# coverage.sh PYTHON: the report under --workers is the native one, also if it includes spawned workers.
set -eu
cd "$MOSIX_ROOT"
cat >squares.py <<'END'
import multiprocessing

if __name__ == "__main__":
    for method in "fork", "spawn":
        pool = multiprocessing.get_context(method).Pool(2)
        pool.map(abs, range(9))
        pool.close()
        pool.join()
END
python=$1
report() {
    "$@" "$python" -m coverage run squares.py
    "$python" -m coverage combine -q
    "$python" -m coverage report
}
for setting in '' 'patch = subprocess'; do
    printf '[run]\nparallel = true\n%s\n' "$setting" >.coveragerc
    report >native
    report mosrun --workers=2 | diff native -
done
echo ok
