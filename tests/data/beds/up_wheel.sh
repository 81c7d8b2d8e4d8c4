# Installs the wheel in a new virtual environment, without Rust or another mos in PATH.
. "${scenario%/*}/up_common.sh"
top=${scenario%/tests/*}
machine 2
cd /run/home/tester
PACKAGE_GZIP_LEVEL=1 "$top/.ci/package" /run/bed/bin/mos release >&2
(cd release && sha256sum --check SHA256SUMS) >"$D/out"
says "whl: OK"
says "x86_64: OK"

commands=$(ls /run/bed/bin)
rm /run/bed/bin/*
PATH=$PWD/venv/bin:/usr/sbin:/usr/bin:/sbin:/bin
exits 0 python3 -m venv venv
exits 0 pip install --no-index release/*.whl
for command in $commands; do
    exits 0 "$command" --version
    says "^$(echo "$command" | sed s/mosrc/mrc/) [0-9]"
done
[ -s venv/share/man/man1/mos-up.1 ]
[ -s venv/share/doc/mos/docs/changelog.md ]
grep -q '^  zstd-sys ' venv/share/doc/mos/NOTICES
tar -xzOf release/*.tar.gz --wildcards '*/NOTICES' | cmp - venv/share/doc/mos/NOTICES
echo installed

# A tenth of the README's example.
sed -n '/^# primes.py/,/^```/p' "$top/README.md" | sed '$d; s/3_000_000/300_000/' >primes.py
exits 0 mos up --summary host2 -- python3 primes.py
says "^25997$"
exits 0 mos up host2
says "Start programs with: mosrun"
exits 0 mosrun --workers python3 primes.py
says "^25997$"
exits 0 env odd.name=kept mosrun -L -2 mosnative printenv odd.name
exits 0 mos down
echo "the example runs"
