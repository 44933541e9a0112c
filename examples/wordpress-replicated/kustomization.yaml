resources: [../wordpress]
patches:
- target: {kind: PersistentVolumeClaim}
  patch: |
    - {op: add, path: /spec/storageClassName, value: replicated}
