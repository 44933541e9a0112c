# Two workers fit a line with MultiWorkerMirroredStrategy. Each has its own points and a copy of the model, and they sum
# their gradients in every step.
apiVersion: v1
kind: Service
metadata: {name: tensorflow}
spec:
  # The pods of the indexed Job get names such as tensorflow-0.tensorflow.
  clusterIP: None
  selector: {job-name: tensorflow}
  ports: [{name: grpc, port: 2222}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: tensorflow}
data:
  train.py: |
    """Worker 0 has points on y = 2x + 1, and worker 1 on y = 4x + 3. Only together do they find y = 3x + 2."""
    import tensorflow as tf

    # Reads TF_CONFIG, and waits for the other workers.
    strategy = tf.distribute.MultiWorkerMirroredStrategy()
    worker = strategy.cluster_resolver.task_id
    x = tf.linspace(-1.0, 1.0, 100)
    y = (2 + 2 * worker) * x + (1 + 2 * worker)
    with strategy.scope():
        line = tf.Variable([0.0, 0.0])

    def gradient() -> tf.Tensor:
        with tf.GradientTape() as tape:
            loss = tf.nn.compute_average_loss((line[0] * x + line[1] - y) ** 2)
        return tape.gradient(loss, line)

    step = tf.function(lambda: strategy.reduce("SUM", strategy.run(gradient), axis=None))
    for _ in range(50):
        line.assign_sub(0.3 * step())
    slope, intercept = line.numpy()
    print(f"worker {worker} of {strategy.num_replicas_in_sync}: y = {slope:.2f} x + {intercept:.2f}")
---
apiVersion: batch/v1
kind: Job
metadata: {name: tensorflow}
spec:
  completionMode: Indexed
  # Both numbers are that of the workers in TF_CONFIG.
  completions: 2
  parallelism: 2
  template:
    spec:
      subdomain: tensorflow
      restartPolicy: OnFailure
      topologySpreadConstraints:
      - topologyKey: kubernetes.io/hostname
        maxSkew: 1
        whenUnsatisfiable: ScheduleAnyway
        labelSelector: {matchLabels: {job-name: tensorflow}}
      volumes: [{name: scripts, configMap: {name: tensorflow}}]
      containers:
      - name: worker
        image: tensorflow/tensorflow:2.20.0
        command: [python3, /scripts/train.py]
        env:
        # The Job adds JOB_COMPLETION_INDEX at the end of this list, where TF_CONFIG could not refer to it.
        - name: INDEX
          valueFrom: {fieldRef: {fieldPath: "metadata.annotations['batch.kubernetes.io/job-completion-index']"}}
        - name: TF_CONFIG
          value: |
            {"cluster": {"worker": ["tensorflow-0.tensorflow:2222", "tensorflow-1.tensorflow:2222"]},
             "task": {"type": "worker", "index": $(INDEX)}}
        resources: {requests: {cpu: 250m, memory: 512Mi}}
        volumeMounts: [{name: scripts, mountPath: /scripts}]
