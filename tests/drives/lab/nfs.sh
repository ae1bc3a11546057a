# Export a disk with the kernel's NFS server (tmpfs cannot be exported) and mount it twice, with
# separate caches. $VERSION is 4.2 or 3.
for module in nfsd nfs nfsv3 nfsv4; do /run/load "$module"; done
mount /dev/ubda /run/store
mkdir -m 777 /run/store/drive
mount -t nfsd nfsd /proc/fs/nfsd
rpcbind
sleep 0.5
echo 10 >/proc/fs/nfsd/nfsv4leasetime
echo 10 >/proc/fs/nfsd/nfsv4gracetime
exportfs -i -o rw,sync,no_root_squash,no_subtree_check,insecure,fsid=0 127.0.0.1:/run/store/drive
rpc.nfsd --host 127.0.0.1 4
rpc.mountd --port 20048
echo Y >/proc/fs/nfsd/v4_end_grace
if [ "$VERSION" = 3 ]; then
  export_path=/run/store/drive options=vers=3,tcp,nolock,port=2049,mountport=20048
else
  export_path=/ options=vers=$VERSION
fi
for name in A B; do
  mount -t nfs "127.0.0.1:$export_path" "/run/$name" -o "$options,nosharecache"
done
export FREEZE='rpc.nfsd 0' THAW='rpc.nfsd --host 127.0.0.1 4'
