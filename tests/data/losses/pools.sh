cd $MOSIX_ROOT
XDG_CACHE_HOME=$PWD/cache timeout 120 mosrun --workers=2 --no-survive -L -h ${PYTHON:-$(python)} $data/pools.py ${METHOD:-fork} 2>said ||
    fail "$(cat said)"
[ $(grep -c "was lost on $(address 2): it was killed there" said) = 4 ] || fail "$(cat said)"
until_ok grep "was lost on node 2 .*: it was killed there" etc/mosix/var/mosd.log
