# Installs, upgrades and removes the packages in an overlay of this machine's root filesystem.
# Needs its own mount, network and pid namespaces. $1 is a scratch directory with the binary mos.
set -eu
tests=$(realpath "$(dirname "$0")/..")
cd "$1"
for version in 1.0 1.1; do
    PACKAGE_VERSION=$version PACKAGE_GZIP_LEVEL=1 "$tests/../../.ci/package" mos packages
done
lintian --allow-root --fail-on error packages/mos_1.0_amd64.deb

ip link set lo up
cp mos "$tests/beds/package_life.sh" packages/
for format in deb rpm; do
    mkdir $format; mount -t tmpfs layers $format
    mkdir $format/upper $format/work $format/root
    root=$format/root
    mount -t overlay root -o lowerdir=/,upperdir=$format/upper,workdir=$format/work $root
    for dir in dev run tmp; do mount -t tmpfs $dir $root/$dir; done
    cp -a /dev/null /dev/zero /dev/urandom $root/dev/
    mount -t proc proc $root/proc
    cp -R packages $root/tmp/
    # Unlike chroot, pivot_root lets guests create user namespaces.
    env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/tmp unshare -m sh -ec "cd $root
        mkdir run/old; pivot_root . run/old; cd /tmp/packages; umount -l /run/old
        exec sh package_life.sh $format"
done
echo passed
