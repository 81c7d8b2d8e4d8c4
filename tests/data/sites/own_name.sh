# The map has the node's name, which /etc/hosts gives a loopback address.
needs ip; needs_namespaces
cd "$MOSIX_ROOT"; mkdir -p alpha/etc/mosix nss
echo 'alpha 1' >alpha/etc/mosix/mosix.map; cp -p etc/mosix/secret alpha/etc/mosix
printf '#!/bin/sh\n[ "$*" = "-s dns ahostsv4 alpha" ] && echo "$DNS STREAM alpha"\n' >nss/getent
chmod +x nss/getent
# expect TEXT HOSTS ADDRESS...
expect() {
    printf "$2" >alpha/etc/hosts
    said=$(PATH=$PWD/nss:$PATH MOSIX_ROOT=$PWD/alpha unshare -Urnpf --mount-proc sh -c '
        ip link set lo up; for address; do ip address add $address/32 dev lo; done
        mosd && mosctl whois alpha' sh "${@:3}" 2>&1)
    [[ $said = *"$1"* ]] || fail "$*: $said"
}
expect 192.0.2.2 '127.0.1.1 alpha\n192.0.2.2 alpha\n' 192.0.2.1 192.0.2.2
expect 192.0.2.1 '127.0.1.1 alpha.example alpha\n' 192.0.2.1
DNS=192.0.2.2 expect 192.0.2.2 '127.0.0.1 localhost alpha\n' 192.0.2.1 192.0.2.2
expect 'resolves to 127.0.1.1' '127.0.1.1 alpha\n' 192.0.2.1 192.0.2.2
echo 192.0.2.2 >alpha/etc/mosix/mosip
expect '192.0.2.2' '127.0.1.1 alpha\n' 192.0.2.1 192.0.2.2
[[ $said != *mosip* ]] || fail "$said"
