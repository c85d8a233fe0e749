# The embedded cluster in three web pods, with Celery workers as clients.
# "Run on Kubernetes" in the manual says what to replace.
apiVersion: v1
kind: ConfigMap
metadata: {name: shop-dref}
data:
  DREF_NODE_SERVICES: shop-nodes
  DREF_NODE_ROLE: client  # a pod without a volume must not vote; only the StatefulSet overrides this
  DREF_PORT: "8082"  # otherwise a Service named "dref" would set this variable to a URL
---
apiVersion: v1
kind: Service
metadata: {name: shop-nodes}
spec:
  clusterIP: None  # the name resolves to the addresses of all pods
  publishNotReadyAddresses: true  # pods must find each other to become ready
  selector: {app: shop}
  ports: [{name: dref, port: 8082}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: shop}
spec:
  serviceName: shop-nodes
  replicas: 3  # never fewer, also with an autoscaler: the cluster needs a majority of three
  podManagementPolicy: Parallel  # the first pod can't become ready alone
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      terminationGracePeriodSeconds: 60  # for preStop, and then a graceful shutdown
      securityContext: {fsGroup: 1000}  # a new volume belongs to root; this lets another user write to it
      topologySpreadConstraints:  # with three machines, the loss of one leaves a majority
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {app: shop}
      containers:
        - name: shop
          image: shop
          envFrom: [{configMapRef: {name: shop-dref}}]
          env:
            - {name: DREF_NODE_ROLE, value: voter}
            - {name: DREF_DATA_DIR, value: /data/node}  # below the mount, so that a recovery can move it
          ports: [{containerPort: 8000}, {containerPort: 8082}]
          volumeMounts: [{name: data, mountPath: /data}]
          lifecycle:
            preStop:  # DNS is cached for 30 s; a faster rollout would leave clients with only old addresses
              exec: {command: [sleep, "30"]}
          readinessProbe:
            timeoutSeconds: 10  # the health view can take longer than the default of one second
            exec:  # httpGet would count a redirect as success; X-Forwarded-Proto avoids the redirect to HTTPS
              command:
                - python
                - -c
                - |
                  from http.client import HTTPConnection
                  site = HTTPConnection("127.0.0.1", 8000)
                  site.request("GET", "/health/dref/", headers={"Host": "shop.example", "X-Forwarded-Proto": "https"})
                  if (status := site.getresponse().status) != 200:
                      raise SystemExit(f"HTTP {status}")
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: worker}
spec:
  replicas: 3
  selector:
    matchLabels: {app: worker}
  template:
    metadata:
      labels: {app: worker}  # not "shop": a new cluster would wait for these pods
    spec:
      containers:
        - name: worker
          image: shop
          command: [celery, --app=shop, worker]
          envFrom: [{configMapRef: {name: shop-dref}}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: shop}
spec:
  maxUnavailable: 1  # keeps a majority running while machines are drained
  selector:
    matchLabels: {app: shop}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: shop}
spec:
  podSelector:
    matchLabels: {app: shop}
  ingress:
    - ports: [{port: 8000}]  # a policy closes every port that it doesn't list
    - ports: [{port: 8082}]
      from: [{podSelector: {}}]  # this namespace only, because the nodes' traffic isn't encrypted
