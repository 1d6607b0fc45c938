package main

// This file checks kubernetes.yaml against the program and the guide, and runs its pods as
// processes.

import (
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/assert/yaml"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// manifest has the fields of kubernetes.yaml that the tests need.
type manifest struct {
	service, set, budget object
}

type object struct {
	Kind     string
	Metadata struct {
		Name, Namespace string
	}
	Spec struct {
		ClusterIP                string `yaml:"clusterIP"`
		PublishNotReadyAddresses bool   `yaml:"publishNotReadyAddresses"`
		Ports                    []port
		Selector                 map[string]any
		ServiceName              string `yaml:"serviceName"`
		Replicas                 int
		MaxUnavailable           int `yaml:"maxUnavailable"`
		Template                 struct {
			Metadata struct{ Labels map[string]any }
			Spec     pod
		}
	}
}

type port struct {
	Name          string
	Port          int
	ContainerPort int `yaml:"containerPort"`
	Protocol      string
}

type pod struct {
	TerminationGracePeriodSeconds int `yaml:"terminationGracePeriodSeconds"`
	SecurityContext               struct {
		RunAsNonRoot   bool                  `yaml:"runAsNonRoot"`
		RunAsUser      int                   `yaml:"runAsUser"`
		SeccompProfile struct{ Type string } `yaml:"seccompProfile"`
	} `yaml:"securityContext"`
	Containers []struct {
		SecurityContext struct {
			AllowPrivilegeEscalation *bool `yaml:"allowPrivilegeEscalation"`
			Capabilities             struct{ Drop []string }
		} `yaml:"securityContext"`
		Env            []struct{ Name string }
		Args           []string
		Ports          []port
		ReadinessProbe struct {
			HTTPGet struct{ Path, Port string } `yaml:"httpGet"`
		} `yaml:"readinessProbe"`
		VolumeMounts []struct {
			Name      string
			MountPath string `yaml:"mountPath"`
		} `yaml:"volumeMounts"`
	}
	Volumes []struct{ Name string }
}

func readManifest(t *testing.T) (m manifest) {
	t.Helper()
	content, err := os.ReadFile("kubernetes.yaml")
	require.NoError(t, err)
	for document := range strings.SplitSeq(string(content), "\n---\n") {
		var o object
		require.NoError(t, yaml.Unmarshal([]byte(document), &o))
		switch o.Kind {
		case "Service":
			m.service = o
		case "StatefulSet":
			m.set = o
		case "PodDisruptionBudget":
			m.budget = o
		default:
			t.Fatalf("unexpected kind %q", o.Kind)
		}
	}
	return m
}

// args returns the arguments of a pod as Kubernetes would pass them.
func (m manifest) args(name, ip string) []string {
	var args []string
	for _, arg := range m.set.Spec.Template.Spec.Containers[0].Args {
		args = append(args, strings.NewReplacer("$(POD_NAME)", name, "$(POD_IP)", ip).Replace(arg))
	}
	return args
}

// zone is the first DNS search domain of a pod in the namespace "test".
const zone = "test.svc.cluster.local"

func TestKubernetesManifestMatchesFlags(t *testing.T) {
	m := readManifest(t)
	container := m.set.Spec.Template.Spec.Containers[0]

	var s settings
	var config *memberlist.Config
	for _, ip := range []string{"10.0.0.1", "2001:db8::1"} {
		flags := flag.NewFlagSet("kv", flag.ContinueOnError)
		s.register(flags)
		require.NoError(t, flags.Parse(m.args("kv-0", ip)))
		require.Empty(t, flags.Args())
		require.Equal(t, "kv-0", s.name)
		var err error
		config, err = configure(s, io.Discard)
		require.NoError(t, err)
		require.Equal(t, ip, config.BindAddr)
	}

	// The service, the container and the program use the same ports.
	gossip := config.BindPort
	require.Equal(t, []port{
		{Name: "gossip-udp", Port: gossip, Protocol: "UDP"}, {Name: "gossip-tcp", Port: gossip, Protocol: "TCP"},
	}, m.service.Spec.Ports)
	require.Equal(t, []port{
		{Name: "gossip-udp", ContainerPort: gossip, Protocol: "UDP"},
		{Name: "gossip-tcp", ContainerPort: gossip, Protocol: "TCP"},
		{Name: "http", ContainerPort: 8080},
	}, container.Ports)
	require.Equal(t, ":8080", s.http, "kubectl port-forward connects to 127.0.0.1 in the pod, probes to its address")

	// The pods find each other through the name of a headless service, which includes pods that are
	// not ready. The unqualified name resolves to the service in the pod's own namespace.
	require.Equal(t, []string{fmt.Sprintf("%s:%d", m.service.Metadata.Name, gossip)}, config.Seeds)
	for _, o := range []object{m.service, m.set, m.budget} {
		require.Empty(t, o.Metadata.Namespace, o.Kind)
	}
	require.Equal(t, "None", m.service.Spec.ClusterIP)
	require.True(t, m.service.Spec.PublishNotReadyAddresses, "a node becomes ready only after it has found its peers")
	require.Equal(t, m.service.Metadata.Name, m.set.Spec.ServiceName)
	require.Equal(t, m.set.Spec.Template.Metadata.Labels, m.service.Spec.Selector)

	// Readiness and disruptions.
	require.Equal(t, "/ready", container.ReadinessProbe.HTTPGet.Path)
	require.Equal(t, "http", container.ReadinessProbe.HTTPGet.Port)
	require.LessOrEqual(t, s.members, m.set.Spec.Replicas-m.budget.Spec.MaxUnavailable,
		"a pod has to become ready while another pod is down")
	require.Greater(t, m.set.Spec.Template.Spec.TerminationGracePeriodSeconds, 5+1, "Leave and the server's shutdown can take this long")

	// The pods satisfy the "restricted" level of the Pod Security Standards.
	pod := m.set.Spec.Template.Spec
	require.True(t, pod.SecurityContext.RunAsNonRoot)
	require.NotZero(t, pod.SecurityContext.RunAsUser, "an image without a user runs as root")
	require.Equal(t, "RuntimeDefault", pod.SecurityContext.SeccompProfile.Type)
	require.Equal(t, new(bool), container.SecurityContext.AllowPrivilegeEscalation)
	require.Equal(t, []string{"ALL"}, container.SecurityContext.Capabilities.Drop)

	// Each variable is defined, and each path is in a volume.
	var variables, volumes []string
	for _, e := range container.Env {
		variables = append(variables, e.Name)
	}
	require.Equal(t, []string{"POD_NAME", "POD_IP"}, variables)
	for _, v := range m.set.Spec.Template.Spec.Volumes {
		volumes = append(volumes, v.Name)
	}
	for _, path := range []string{s.peers, s.keys} {
		found := false
		for _, mount := range container.VolumeMounts {
			found = found || mount.MountPath == filepath.ToSlash(filepath.Dir(path)) && slices.Contains(volumes, mount.Name)
		}
		require.True(t, found, path)
	}
}

// serveDNS starts a DNS server that resolves name to ips. It returns the path of a resolv.conf file
// that points to the server.
func serveDNS(t *testing.T, name string, ips ...string) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	handler := func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetReply(query)
		if query.Question[0].Name != name {
			reply.Rcode = dns.RcodeNameError
		}
		for _, ip := range ips {
			head, addr := dns.RR_Header{Name: name, Rrtype: query.Question[0].Qtype, Class: dns.ClassINET}, net.ParseIP(ip)
			switch isIPv4 := addr.To4() != nil; {
			case isIPv4 && head.Rrtype == dns.TypeA:
				reply.Answer = append(reply.Answer, &dns.A{Hdr: head, A: addr})
			case !isIPv4 && head.Rrtype == dns.TypeAAAA:
				reply.Answer = append(reply.Answer, &dns.AAAA{Hdr: head, AAAA: addr})
			}
		}
		_ = w.WriteMsg(reply)
	}
	started, ended := make(chan struct{}), make(chan error, 1)
	server := &dns.Server{
		Listener: listener, Net: "tcp", Handler: dns.HandlerFunc(handler),
		NotifyStartedFunc: func() { close(started) },
	}
	go func() { ended <- server.ActivateAndServe() }()
	<-started
	t.Cleanup(func() {
		require.NoError(t, server.Shutdown())
		require.NoError(t, <-ended)
	})
	path := filepath.Join(t.TempDir(), "resolv.conf")
	require.NoError(t, os.WriteFile(path, fmt.Appendf(nil, "nameserver %s\nsearch %s svc.cluster.local cluster.local\noptions ndots:5\n", listener.Addr(), zone), 0o600))
	return path
}

// The manifest's pods run as processes on different loopback addresses, with a DNS server in place
// of the headless service.
func TestKubernetesPodsDiscoverEachOther(t *testing.T) {
	t.Parallel()
	ips := []string{"127.79.46.1", "127.79.46.2", "127.79.46.3"}
	probe, err := net.Listen("tcp", net.JoinHostPort(ips[0], "7946"))
	skipIfUnavailable(t, "port 7946 on further loopback addresses", err)
	probe.Close()
	runPods(t, ips)
}

// The pods also discover each other over IPv6. The test runs itself again in a separate network
// namespace, where it can add their addresses to loopback.
func TestKubernetesPodsDiscoverEachOtherOverIPv6(t *testing.T) {
	t.Parallel()
	const inNetwork = "KV_TEST_IN_NETWORK"
	if os.Getenv(inNetwork) != "" {
		runPods(t, []string{"2001:db8::1", "2001:db8::2", "2001:db8::3"})
		return
	}
	const setUp = "ip link set lo up && for i in 1 2 3; do ip addr add 2001:db8::$i/128 dev lo || exit; done"
	if out, err := exec.Command("unshare", "-rn", "sh", "-c", setUp).CombinedOutput(); err != nil {
		skipIfUnavailable(t, "a network namespace with IPv6", fmt.Errorf("%w: %s", err, out))
	}
	cmd := exec.Command("unshare", "-rn", "sh", "-c", setUp+` && exec "$0" "$1"`, os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), inNetwork+"=1")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, string(out))
}

// runPods starts three of the manifest's pods as processes at the given addresses, and checks that
// they form a cluster, replicate a value and exit cleanly.
func runPods(t *testing.T, ips []string) {
	m := readManifest(t)
	resolv := serveDNS(t, m.service.Metadata.Name+"."+zone+".", ips...)
	directory := t.TempDir()
	keys := filepath.Join(directory, "keys")
	require.NoError(t, os.WriteFile(keys, []byte(firstKey+"\n"), 0o600))
	start := func(i int) *process {
		args := m.args(fmt.Sprintf("kv-%d", i), ips[i])
		for j, arg := range args {
			switch {
			case strings.HasPrefix(arg, "-keys="):
				args[j] = "-keys=" + keys
			case strings.HasPrefix(arg, "-http=:"): // the pods share one host
				args[j] = "-http=[" + ips[i] + "]:8080"
			case strings.HasPrefix(arg, "-peers="):
				args[j] = fmt.Sprintf("-peers=%s/peers-%d", directory, i)
			}
		}
		return startProcess(t, append(args, "-dns", resolv)...)
	}
	pods := []*process{start(0), start(1), start(2)}
	pods[0].put("k", `"v"`)
	for _, p := range pods {
		p.awaitMembers(3)
		p.awaitContent(map[string]string{"k": `"v"`})
		p.awaitReady()
	}
	for _, p := range pods {
		require.Equal(t, 0, p.terminate())
	}
}

// Every YAML excerpt in the guide appears in the manifest, except for Prometheus's job, which must
// select a label and a port of the manifest.
func TestKubernetesGuideQuotesTheManifest(t *testing.T) {
	page, err := os.ReadFile("../../docs/kubernetes.md")
	require.NoError(t, err)
	content, err := os.ReadFile("kubernetes.yaml")
	require.NoError(t, err)
	quotes := strings.Split(string(page), "```yaml\n")[1:]
	require.NotEmpty(t, quotes)
	for _, rest := range quotes {
		quote, _, _ := strings.Cut(rest, "```")
		if selector := regexp.MustCompile(`regex: (\w+);(\w+)\n`).FindStringSubmatch(quote); selector != nil {
			require.Contains(t, string(content), "app: "+selector[1]+"\n")
			require.Contains(t, string(content), "- name: "+selector[2]+"\n")
			continue
		}
		require.Contains(t, string(content), quote)
	}
}

// skipIfUnavailable skips the test if err shows that the host lacks something that the test needs.
// With MEMBERLIST_TEST_NO_SKIP=1, the test fails instead.
func skipIfUnavailable(t *testing.T, what string, err error) {
	t.Helper()
	if err == nil {
		return
	}
	if os.Getenv("MEMBERLIST_TEST_NO_SKIP") == "1" {
		t.Fatalf("the test needs %s: %v", what, err)
	}
	t.Skipf("the test needs %s: %v", what, err)
}
