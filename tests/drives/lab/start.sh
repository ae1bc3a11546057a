#!/bin/bash
# The init process of the virtual machine (see machine.py). The host's files are read-only at /, and
# writable directories are tmpfs. It sources $DRIVE.sh to mount one store at /run/A and /run/B, runs
# the Python module $MODULE and powers off. An optional second disk is mounted at /run/home.
export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/run/tmp TMPDIR=/run/tmp LANG=C.UTF-8
echo VM BOOTED
mount -t proc proc /proc
mount -t sysfs sysfs /sys
for folder in /run /var/log /var/cache /var/lib/samba /var/lib/nfs; do
  [ -d "$folder" ] && mount -t tmpfs memory "$folder"
done
mkdir -p /run/tmp /run/A /run/B /run/store /run/lib/modules /run/samba /run/rpcbind /run/lock
mkdir -p /var/lib/samba/private /var/log/samba /var/cache/samba
mkdir -p /var/lib/nfs/v4recovery /var/lib/nfs/rpc_pipefs /var/lib/nfs/sm
: >/var/lib/nfs/etab; : >/var/lib/nfs/rmtab

# The UML modules are outside modprobe's search path, and the kernel loads some of them on demand.
ln -s "/usr/lib/uml/modules/$(uname -r)" "/run/lib/modules/$(uname -r)"
printf '#!/bin/sh\nexec modprobe -d /run "$@"\n' >/run/load
chmod +x /run/load
echo /run/load >/proc/sys/kernel/modprobe

ip link set lo up
[ -b /dev/ubdb ] && mkdir /run/home && mount /dev/ubdb /run/home
scripts=$(dirname "$0")
cd "$CHECKOUT" || exit
if . "$scripts/$DRIVE.sh" && mountpoint -q /run/A && mountpoint -q /run/B; then
  PYTHONPATH=$CHECKOUT PYTHONDONTWRITEBYTECODE=1 \
    "$PYTHON" -m "${MODULE:-tests.drives.guest}" /run/A /run/B "$CACHE_DELAY" ||
    dmesg | tail -20
else
  echo "NOT MOUNTED"
  dmesg | tail -5
fi
sync
echo o >/proc/sysrq-trigger
sleep 10
