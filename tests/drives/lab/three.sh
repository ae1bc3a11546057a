# NFS at /run/C and /run/D, and CIFS at /run/A and /run/B, with a store of its own.
VERSION=4.2
. "$here/nfs.sh"
mkdir /run/C /run/D /run/samba-store
mount --move /run/A /run/C && mount --move /run/B /run/D || return
store=/run/samba-store
. "$here/cifs.sh"
