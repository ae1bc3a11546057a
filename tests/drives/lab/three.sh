# Mount NFS at /run/C and /run/D, and a separate CIFS store at /run/A and /run/B.
VERSION=4.2
. "$scripts/nfs.sh"
mkdir /run/C /run/D /run/samba-store
mount --move /run/A /run/C && mount --move /run/B /run/D || return
store=/run/samba-store
. "$scripts/cifs.sh"
