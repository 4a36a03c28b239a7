{{- $name := include "quorate.name" . -}}
{{- $secrets := .Values.secrets | default list | uniq -}}
{{- if has "gossip" $secrets }}
{{- fail "secrets: /etc/quorate/secrets/gossip is reserved for the gossip encryption key, so give the secret \"gossip\" another name" }}
{{- end -}}
{{- $strategy := .Values.updateStrategy | default "OnDelete" -}}
{{- $restartsFor := ternary .Values.config "" (eq $strategy "RollingUpdate") -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    quorate/storage-size: {{ .Values.storage.size | quote }}
spec:
  serviceName: {{ $name }}-gossip
  replicas: {{ .Values.replicas }}
  # Bootstrapping agents wait for each other, so they must start together.
  podManagementPolicy: Parallel
  # With that policy, RollingUpdate deletes a pod while another one is not ready. The chart's `rollout` script
  # replaces the pods instead, and the disruption budget guards each of its steps.
  updateStrategy:
    type: {{ $strategy }}
  # `rollout` waits after each pod until the leadership is stable again.
  minReadySeconds: 20
  selector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "quorate.labels" . | nindent 8 }}
      annotations:
        # Covers only settings that need a restart. Agents reload tasks, but with RollingUpdate `config` may contain settings too.
        checksum/config: {{ print (include "quorate.settings" .) (.Values.settings | default "") $restartsFor | sha256sum | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{- end }}
    spec:
      {{- if (.Values.rbac).create }}
      serviceAccountName: {{ $name }}
      {{- end }}
      automountServiceAccountToken: {{ (.Values.rbac).create | default false }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # One agent per node, so that quorum survives a node failure.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "quorate.selector" . | nindent 18 }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: agent
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: ["start", "-config-dir", "/etc/quorate/config", "-auto-reload-config", "-id", "$(POD_NAME)", "-advertise", "$(POD_IP)"]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            {{- with .Values.env }}{{ toYaml . | nindent 12 }}{{- end }}
          ports:
            - {name: http, containerPort: 8558, protocol: TCP}
            - {name: gossip-tcp, containerPort: 8559, protocol: TCP}
            - {name: gossip-udp, containerPort: 8559, protocol: UDP}
          # Kubernetes restarts an unresponsive agent, but not one that is merely unready. The probes use the
          # admin socket, which works with any `tls` block.
          livenessProbe:
            exec: {command: [quorate, ready, -live, -http-addr, "unix:///var/lib/quorate/data/admin.sock"]}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            exec: {command: [quorate, ready, -http-addr, "unix:///var/lib/quorate/data/admin.sock"]}
            periodSeconds: 2
            timeoutSeconds: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: config, mountPath: /etc/quorate/config, readOnly: true}
            - {name: gossip-key, mountPath: /etc/quorate/secrets/gossip, readOnly: true}
            {{- range $number, $secret := $secrets }}
            - {name: secret-{{ $number }}, mountPath: "/etc/quorate/secrets/{{ $secret }}", readOnly: true}
            {{- end }}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        - name: gossip-key
          secret: {secretName: {{ .Values.gossip.keySecret | quote }}, defaultMode: 0440}
        # Secret names can be longer than volume names, and can contain dots.
        {{- range $number, $secret := $secrets }}
        - name: secret-{{ $number }}
          secret: {secretName: {{ $secret | quote }}, defaultMode: 0440}
        {{- end }}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec: {{- include "quorate.claim" . | nindent 8 }}
