# Up to ten requests a second for five minutes. Watch the effect with `kubectl get hpa counter --watch`.
apiVersion: batch/v1
kind: Job
metadata: {name: counter-load}
spec:
  template:
    spec:
      restartPolicy: OnFailure
      terminationGracePeriodSeconds: 0
      containers:
      - name: load
        image: busybox:1.37
        command:
        - sh
        - -c
        - |
          end=$(($(date +%s) + 300))
          while [ "$(date +%s)" -lt $end ]; do wget -qO- http://counter/cgi-bin/hello; sleep 0.1; done
