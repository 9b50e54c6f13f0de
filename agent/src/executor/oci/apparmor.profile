# Skep's containers. Their namespaces and capabilities do most of the work. This is for mistakes in those.
profile skep-default flags=(attach_disconnected,mediate_deleted) {
  capability,
  file,
  network,
  signal,
  umount,
  unix,
  ptrace peer=skep-default,

  deny mount,
  deny network alg,

  # Files of the kernel that concern the whole machine.
  deny /proc/* w,
  deny /proc/{kcore,sysrq-trigger} rwlkx,
  deny /proc/{acpi,asound,bus,driver,fs,irq,scsi,tty}/** w,
  deny /proc/sys/{abi,debug,dev,fs,net,user,vm}/** w,
  deny /proc/sys/kernel/{[^s]**,s[^h]**} w,
  deny /sys/{block,bus,class,dev,devices,kernel,module,power}/** wlkx,
  deny /sys/fs/{bpf,fuse,pstore}/** wlkx,
  deny /sys/{firmware,kernel/security,devices/virtual/powercap}/** rwlkx,
}
