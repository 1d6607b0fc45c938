# The key-value store on Kubernetes. Three pods find each other by the DNS name of a headless
# service. docs/kubernetes.md explains this file. Use "kubectl apply --server-side", because a
# client-side apply confuses the UDP and TCP ports that have the same number.
apiVersion: v1
kind: Service
metadata:
  name: kv
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: kv
  ports:
    - name: gossip-udp
      port: 7946
      protocol: UDP
    - name: gossip-tcp
      port: 7946
      protocol: TCP
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kv
spec:
  serviceName: kv
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: kv
  template:
    metadata:
      labels:
        app: kv
    spec:
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: kv
          image: example.com/kv:latest # replace this with your own image
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
          args:
            - -name=$(POD_NAME)
            - -gossip=[$(POD_IP)]:7946
            - -http=:8080
            - -network=lan
            - -seeds=kv:7946
            - -peers=/var/lib/kv/peers # not in a Deployment
            - -members=2
            - -keys=/etc/kv/keys/keys
          ports:
            - name: gossip-udp
              containerPort: 7946
              protocol: UDP
            - name: gossip-tcp
              containerPort: 7946
              protocol: TCP
            - name: http
              containerPort: 8080
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: ["ALL"]
          lifecycle:
            preStop:
              sleep:
                seconds: 5
          readinessProbe:
            httpGet:
              path: /ready
              port: http
            periodSeconds: 2
          volumeMounts:
            - name: keys
              mountPath: /etc/kv/keys
              readOnly: true
            - name: state
              mountPath: /var/lib/kv
      volumes:
        - name: keys
          secret:
            secretName: kv-keys
        - name: state
          emptyDir: {}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kv
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app: kv
