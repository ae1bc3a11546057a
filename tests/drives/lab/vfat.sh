# Mount a FAT disk, like a USB stick, with the kernel's driver and bind-mount it twice.
/run/load vfat
mount -t vfat /dev/ubda /run/store
for name in A B; do mount --bind /run/store "/run/$name"; done
