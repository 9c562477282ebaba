# Each pod adds a line when it starts, and one when it is stopped.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  volumeClaimTemplates:
    - {metadata: {name: rows}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers:
        - name: db
          image: localhost/busybox:1
          command:
            - /bin/busybox
            - sh
            - -c
            - trap 'echo stop >>/rows/log; exit' TERM; echo start $(POD) >>/rows/log; /bin/busybox sleep 999999 & wait
          env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}]
          volumeMounts: [{name: rows, mountPath: /rows}]
