# A Kubernetes Job that tolerates the eviction of any pod.
#
#   kubectl create secret generic paceline --from-literal=dashboard=$(openssl rand -hex 16)
#   kubectl apply -f examples/kubernetes.yaml
#   kubectl port-forward job/paceline 9090       the dashboard is then at http://localhost:9090/?token=TOKEN
#
# `kubectl get secret paceline -o jsonpath='{.data.dashboard}' | base64 -d` prints TOKEN.
# The last manifest is for Prometheus.
# The Job is tested on a one-node Kubernetes 1.34, without GPUs or a network file system. It needs 1.29 or newer.
#
# The pods find each other through the volume, and the model is saved there, in runs/latest. The volume must preserve
# file ownership. If it squashes root, set runAsUser. The log of the pod that starts a run shows the join token.
#
# A loop of your own needs depends_on_iteration_count=False, or `--accept-difference, counter` in the command.
# Otherwise a restarted Job refuses to resume it.
#
# The image must contain Python, PyTorch, Paceline's wheel, your script and its data. The volume is the working
# directory, so the script's output files outlast the pods. Name the files of the image by absolute paths.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: runs
spec:
  accessModes: [ReadWriteMany]
  resources:
    requests:
      storage: 10Gi
---
apiVersion: batch/v1
kind: Job
metadata:
  name: paceline
spec:
  completionMode: Indexed
  completions: 3  # Keep both values at or above --min-machines.
  parallelism: 3
  backoffLimitPerIndex: 4  # With one limit for the Job, each eviction would double the delay of all replacements.
  podFailurePolicy:  # Evictions and stopped runs do not count as failures.
    rules:
      - action: Ignore
        onPodConditions:
          - type: DisruptionTarget
            status: "True"
      - action: Ignore
        onExitCodes:
          operator: In
          values: [143]
  template:
    metadata:
      labels:
        run: paceline
    spec:
      restartPolicy: Never
      enableServiceLinks: false  # Service links would set variables that start with PACELINE_.
      terminationGracePeriodSeconds: 120  # Time to save the model.
      topologySpreadConstraints:  # The loss of one node should leave a majority of the pods.
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              run: paceline
      containers:
        - name: train
          image: registry.example.com/train:1
          command: [paceline, run, --open, --resume, auto, --job, $(JOB), --min-machines, "3", --dashboard, "0.0.0.0:9090"]
          args: [/train/train.py]
          workingDir: /work
          env:
            - name: JOB  # With a fixed value, a Job also resumes if you delete and reapply it.
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['batch.kubernetes.io/controller-uid']
            - name: PACELINE_DASHBOARD_TOKEN
              valueFrom:
                secretKeyRef:
                  name: paceline
                  key: dashboard
          ports:
            - name: run
              containerPort: 7077
            - name: dashboard
              containerPort: 9090
          readinessProbe:
            httpGet:
              path: /healthz
              port: dashboard
          livenessProbe:
            httpGet:
              path: /healthz
              port: dashboard
            timeoutSeconds: 10
            failureThreshold: 6
          resources:
            limits:
              cpu: "4"
              memory: 16Gi
              nvidia.com/gpu: "1"
          volumeMounts:
            - name: runs
              mountPath: /work
            - name: shared-memory
              mountPath: /dev/shm
      volumes:
        - name: runs
          persistentVolumeClaim:
            claimName: runs
        - name: shared-memory
          emptyDir:
            medium: Memory
---
# This name resolves to each pod that responds at /healthz.
apiVersion: v1
kind: Service
metadata:
  name: paceline-pages
spec:
  clusterIP: None
  selector:
    run: paceline
  ports:
    - name: dashboard
      port: 9090
---
# Add this job to your Prometheus. Mount the Secret's key `dashboard` there, as /etc/paceline/dashboard.
# Each pod reports the whole run, so query with `max without (instance) (...)`, not with `sum`.
apiVersion: v1
kind: ConfigMap
metadata:
  name: paceline-prometheus
data:
  prometheus.yml: |
    scrape_configs:
      - job_name: paceline
        authorization:
          credentials_file: /etc/paceline/dashboard
        dns_sd_configs:
          - names: [paceline-pages.default.svc.cluster.local]
            type: A
            port: 9090
