# Packs the files that `deploy/release` has laid out in the macro `tree`, and changes none of them.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: grapevine
Version: %{grapevine_version}
Release: 1
Summary: Distributed message queue, compatible with NSQ
License: MIT
AutoReqProv: no
Requires(pre): /usr/sbin/useradd

%description
Nodes find each other by gossip. Stock NSQ clients and tools work unchanged.

%install
cp -a "%{tree}/." "%{buildroot}"

%pre
id grapevine >/dev/null 2>&1 ||
  useradd --system --user-group --no-create-home --home-dir /var/lib/grapevine --shell /sbin/nologin grapevine

# Nothing starts before the operator has said which cluster the node belongs to. A running node is restarted.
%post
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then systemctl disable --now grapevine.service || true; fi

%postun
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
  if [ "$1" != 0 ]; then systemctl try-restart grapevine.service || true; fi
fi

%files
%defattr(-,root,root,-)
/usr/share/grapevine
%dir /etc/grapevine
%config(noreplace) /etc/grapevine/grapevine.toml
/usr/bin/grapevine
/usr/lib/systemd/system/grapevine.service
/usr/share/bash-completion/completions/grapevine
/usr/share/fish/vendor_completions.d/grapevine.fish
/usr/share/zsh/site-functions/_grapevine
/usr/share/man/man1/*
%license /usr/share/licenses/grapevine
