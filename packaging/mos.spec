# Packs the files that .ci/package has staged. The binary is static and already stripped.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none

Name: mos
Version: %{mos_version}
Release: 1
Summary: Process migration for Linux clusters
License: MIT
ExclusiveArch: x86_64
AutoReqProv: no

%description
Programs started with mosrun migrate to idle machines while they run, and
keep the files, terminal, sockets and signals of the machine where they were
started. It needs no kernel patch, shared filesystem or change to programs.

%install
mkdir -p "%{buildroot}"
cp -a "%{mos_files}/." "%{buildroot}"

%preun
if [ "$1" = 0 ]; then
    # Without mosd, no process could return home.
    unset MOSIX_ROOT
    [ ! -S /etc/mosix/var/mosd.sock ] || timeout 600 mosctl evacuate || :
    [ ! -d /run/systemd/system ] || systemctl disable --now mosd.service || :
fi

%postun
if [ "$1" = 0 ]; then
    rm -rf /var/cache/mos
    rmdir /freeze /private 2>/dev/null || :
    [ ! -d /run/systemd/system ] || systemctl daemon-reload || :
fi

%posttrans
# Running jobs are not affected by the restart.
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
    systemctl try-restart mosd.service || :
fi

%files
%defattr(-,root,root,-)
/usr/bin/*
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
%doc /usr/share/doc/mos
%doc /usr/share/man/man?/*
