# Mount a disk with the file system $TYPE and bind-mount it twice. It also holds the homes, unless
# they have a separate disk.
[ "$TYPE" = vfat ] && /run/load vfat
mount -t "$TYPE" /dev/ubda /run/store
mkdir -p /run/store/drive
for name in A B; do mount --bind /run/store/drive "/run/$name"; done
if [ ! -d /run/home ]; then mkdir -p /run/store/home /run/home; mount --bind /run/store/home /run/home; fi
