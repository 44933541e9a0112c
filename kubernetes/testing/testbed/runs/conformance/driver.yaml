# What the specs for external storage drivers may expect of a storage class. CLASS is replaced with its name.
StorageClass: {FromExistingClassName: CLASS}
DriverInfo:
  Name: CLASS.rudder.io
  SupportedSizeRange: {Min: 64Mi}
  SupportedFsType: {ext4: {}}
  SupportedMountOption: {nodiratime: {}}
  TopologyKeys: [kubernetes.io/hostname]
  # A replicated volume needs two nodes.
  NumAllowedTopologies: 2
  Capabilities:
    persistence: true
    block: true
    fsGroup: true
    exec: true
    multipods: true
    singleNodeVolume: true
    topology: true
    controllerExpansion: true
    nodeExpansion: true
    onlineExpansion: true
    offlineExpansion: true
    readWriteOncePod: true
    # Rudder publishes the room of a class only while a claim waits, which its spec does not expect.
    capacity: false
