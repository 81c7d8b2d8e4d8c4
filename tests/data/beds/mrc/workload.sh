# Real programs. The output must be the same natively and under mrc.
set -eu
for n in 1 2 3; do echo "int f$n(void) { return $n; }" >f$n.c; done
echo 'int f1(), f2(), f3(); int main() { return f1() + f2() + f3(); }' >main.c
printf 'main: main.o f1.o f2.o f3.o\n' >Makefile
make -s -j3
./main || echo "sum $?"
make
sed -i 's/return 1/return 10/' f1.c
make -s
./main || echo "sum $?"
cksum main

export GIT_AUTHOR_DATE="2020-01-01 00:00 +0000" GIT_COMMITTER_DATE="2020-01-01 00:00 +0000"
git() { command git -c user.name=t -c user.email=t@example.org "$@"; }
git init -q -b trunk
git add .
git commit -qm first
git checkout -qb topic
git mv f1.c one.c
git commit -qm second
git gc -q
git clone -q . clone
git -C clone fsck
git -C clone log --stat
rm -rf clone

for mode in delete wal; do
    sqlite3 $mode.db "pragma journal_mode = $mode" "pragma mmap_size = 1000000" \
        "create table t as select value, hex(value) from generate_series(1, 20000)" \
        "delete from t where value % 3 = 0" vacuum "select sum(value) from t" "pragma integrity_check"
done
cp /run/bed/mrc/syscalls.py .
python3 -c 'import syscalls'
