# In a playground with MOS_SLOW_LINK: the data repeats at a distance that only zstd's window covers.
cd $MOS_PLAYGROUND
mkfifo input
mosrun -L -h $(python) -uc 'import os, sys, zlib
data, crc = b"", 0
for _ in sys.stdin:
    assert zlib.crc32(data) == crc
    data = os.urandom(64 << 10) * 256
    crc = zlib.crc32(data)
    print("ready")' <input >output & job=$!
exec 7>input
has_lines() { [ $(wc -l <output) = $1 ]; }
step=0
for node in 2 3 1; do
    echo >&7
    until_ok has_lines $((step += 1))
    mosmigrate --wait $job $node >report || fail "$(cat report)"
    grep -o '[0-9.]* MB' report | awk 'NR == 1 { mb = $1 } END { exit !NR || mb > 12 }' ||
        fail "16.8 MB did not shrink: $(cat report)"
done
echo >&7
exec 7>&-
wait $job || fail "the memory has changed"
