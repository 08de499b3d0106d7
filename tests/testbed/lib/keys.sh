# Makes the certificates and kubeconfigs of the cluster.
# shellcheck shell=bash disable=SC2154 # `testbed` has the settings, and sources this file.

pki=$run/pki

keys() {
  [ -f "$pki/done" ] && return
  mkdir -p "$pki"
  printf '[req]\ndistinguished_name=dn\n[dn]\n' >"$pki/openssl.cnf"
  openssl req -x509 -config "$pki/openssl.cnf" -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
    -days 3650 -subj /CN=testbed-ca -keyout "$pki/ca.key" -out "$pki/ca.crt" \
    -addext basicConstraints=critical,CA:true -addext keyUsage=critical,keyCertSign,cRLSign \
    -addext subjectKeyIdentifier=hash 2>/dev/null
  openssl genpkey -quiet -algorithm RSA -pkeyopt rsa_keygen_bits:2048 -out "$pki/tokens.key" 2>/dev/null ||
    openssl genrsa -out "$pki/tokens.key" 2048 2>/dev/null
  openssl pkey -in "$pki/tokens.key" -pubout -out "$pki/tokens.pub"
  local domain=default.svc.cluster.local
  certificate kube-apiserver /CN=kube-apiserver \
    "DNS:localhost,DNS:kubernetes,DNS:kubernetes.default,DNS:kubernetes.default.svc,DNS:kubernetes.$domain,IP:127.0.0.1,IP:$hub_ip,IP:$api_service_ip"
  certificate apiserver-to-kubelet /O=system:masters/CN=kube-apiserver-to-kubelet
  identity admin /O=system:masters/CN=admin
  identity kube-controller-manager /CN=system:kube-controller-manager
  identity kube-scheduler /CN=system:kube-scheduler
  identity kube-proxy /CN=system:kube-proxy
  identity coredns /O=system:masters/CN=testbed-coredns
  certificate volumes /O=system:masters/CN=testbed-volumes
  kubeconfig admin "https://127.0.0.1:$port" >"$run/admin.conf"
  touch "$pki/done"
}

# certificate NAME SUBJECT [ALTERNATIVE-NAMES]
certificate() {
  openssl req -x509 -config "$pki/openssl.cnf" -CA "$pki/ca.crt" -CAkey "$pki/ca.key" \
    -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650 -subj "$2" \
    -keyout "$pki/$1.key" -out "$pki/$1.crt" -addext "subjectAltName=${3:-DNS:$1}" \
    -addext basicConstraints=critical,CA:false -addext keyUsage=critical,digitalSignature \
    -addext extendedKeyUsage=serverAuth,clientAuth -addext authorityKeyIdentifier=keyid 2>/dev/null
}

# identity NAME SUBJECT: a client certificate and a kubeconfig for use inside.
identity() {
  certificate "$1" "$2"
  kubeconfig "$1" "https://$hub_ip:6443" >"$pki/$1.conf"
}

kubeconfig() {
  cat <<YAML
apiVersion: v1
kind: Config
current-context: testbed
contexts: [{name: testbed, context: {cluster: testbed, user: $1}}]
clusters:
  - name: testbed
    cluster: {server: "$2", certificate-authority-data: $(base64 -w0 "$pki/ca.crt")}
users:
  - name: $1
    user:
      client-certificate-data: $(base64 -w0 "$pki/$1.crt")
      client-key-data: $(base64 -w0 "$pki/$1.key")
YAML
}
