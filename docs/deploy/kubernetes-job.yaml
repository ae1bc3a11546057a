# Four pool workers that exit after ten idle minutes; see docs/guides/tasks.md.
apiVersion: batch/v1
kind: Job
metadata:
  generateName: peer-workers-
spec:
  parallelism: 4
  completions: 4
  ttlSecondsAfterFinished: 3600
  podFailurePolicy:
    rules:
      - action: Ignore
        onPodConditions:
          - type: DisruptionTarget
            status: "True"
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 45
      automountServiceAccountToken: false
      enableServiceLinks: false
      hostUsers: false  # An unmasked /proc requires a user namespace for the pod.
      securityContext:
        runAsNonRoot: true
        fsGroup: 1000
      containers:
        - name: worker
          image: registry.example.org/peer-worker
          args: [--token-file, /run/secrets/peer/token, --exit-when-idle, 10m]
          envFrom:
            - secretRef:
                name: peer-login
          resources:
            requests: {cpu: "2", memory: 8Gi, ephemeral-storage: 20Gi}
            limits: {memory: 8Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
            # The sandbox creates namespaces and mounts its own /proc, which the defaults forbid.
            procMount: Unmasked
            seccompProfile:
              type: Unconfined
            appArmorProfile:
              type: Unconfined
          volumeMounts:
            - {name: token, mountPath: /run/secrets/peer, readOnly: true}
            - {name: nats, mountPath: /home/node/.config/nats/context, readOnly: true}
            - {name: scratch, mountPath: /tmp}
      volumes:
        - name: token
          secret: {secretName: peer-token}
        - name: nats
          secret: {secretName: peer-nats, optional: true}
        - name: scratch
          emptyDir: {}
