# One run on a Kubernetes cluster: a first machine, and others that join it.
#
#   kubectl create secret generic paceline --from-literal=join=paceline:7077/$(openssl rand -hex 16)
#   kubectl apply -f examples/kubernetes.yaml
#   kubectl patch job paceline-followers -p '{"spec": {"parallelism": 8}}'     more machines, at any time
#
# The image has Python, PyTorch, Paceline's wheel, your script and its data.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: runs
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 10Gi
---
apiVersion: v1
kind: Service
metadata:
  name: paceline
spec:
  selector:
    app: paceline-first
  publishNotReadyAddresses: true
  ports:
    - port: 7077
---
apiVersion: batch/v1
kind: Job
metadata:
  name: paceline-first
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        app: paceline-first
    spec:
      restartPolicy: Never
      containers:
        - name: train
          image: registry.example.com/train:1
          command: [paceline, run, --open, train.py]
          ports:
            - containerPort: 7077
          env:
            - name: PACELINE_JOIN
              valueFrom:
                secretKeyRef:
                  name: paceline
                  key: join
          resources:
            limits:
              cpu: "4"
              memory: 8Gi
          volumeMounts:
            - name: runs
              mountPath: /train/runs
          workingDir: /train
      volumes:
        - name: runs
          persistentVolumeClaim:
            claimName: runs
---
# Pods that are lost are replaced. When the run ends, each of them ends.
apiVersion: batch/v1
kind: Job
metadata:
  name: paceline-followers
spec:
  parallelism: 3
  backoffLimit: 1000
  template:
    spec:
      restartPolicy: OnFailure
      containers:
        - name: train
          image: registry.example.com/train:1
          command: [paceline, join, train.py]
          env:
            - name: PACELINE_JOIN
              valueFrom:
                secretKeyRef:
                  name: paceline
                  key: join
          resources:
            limits:
              cpu: "4"
              memory: 8Gi
          workingDir: /train
