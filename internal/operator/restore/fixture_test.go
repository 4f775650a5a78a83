// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/listenerca"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

const (
	serverName   = "bao.example.test" // leads nowhere, so each test also shows that the restore stays on loopback
	certFile     = "/opt/openbao/tls/tls.crt"
	caFile       = "/etc/openbao-ca.pem"
	keyFile      = "/opt/openbao/tls/tls.key"
	verifierFile = "/var/lib/keylime/cv_data.sqlite"
	password     = "correct horse battery"
)

const serverConfig = `api_addr     = "https://bao.example.test:{port}"
cluster_addr = "https://127.0.0.1:{peer}"
storage "raft" {
  path                   = "/opt/openbao/data"
  performance_multiplier = 1
}
listener "tcp" {
  address         = "127.0.0.1:{port}"
  cluster_address = "127.0.0.1:{peer}"
  tls_cert_file   = "/opt/openbao/tls/tls.crt"
  tls_key_file    = "/opt/openbao/tls/tls.key"
}
audit "file" "main" {
  options { file_path = "/var/log/elsewhere/audit.log" }
}
`

// A machine is a directory that stands for a machine's root, with a real OpenBao.
type machine struct {
	backup.Machine
	t      testing.TB
	ca     *listenerca.Authority // of its listener
	server *exec.Cmd             // nil unless OpenBao runs

	startErr    error
	ignoresStop bool     // as if systemd had not started OpenBao
	keyShares   []string // of auto-unseal
}

func newMachine(t testing.TB, name string) *machine {
	testenv.Require(t, testenv.Root(), baotest.OpenBao(), testenv.Program("sqlite3"))
	root := must.Get(os.MkdirTemp("", "omen-restore-"))(t) // short enough for a socket, and open to OpenBao's user
	must.OK(t, os.Chmod(root, 0o755))
	m := &machine{Root: root, Name: name, t: t}
	must.OK(t, os.MkdirAll(m.Path("/var/tmp"), 0o755))
	t.Cleanup(func() {
		m.stopServer()
		must.OK(t, os.RemoveAll(root))
	})
	return m
}

func (m *machine) write(name, content string, mode os.FileMode) {
	m.t.Helper()
	must.OK(m.t, os.MkdirAll(filepath.Dir(m.Path(name)), 0o755))
	must.OK(m.t, os.WriteFile(m.Path(name), []byte(content), mode))
}

func (m *machine) read(name string) string {
	m.t.Helper()
	return string(must.Get(os.ReadFile(m.Path(name)))(m.t))
}

func (m *machine) has(name string) bool {
	_, err := os.Lstat(m.Path(name))
	return err == nil
}

func (m *machine) sql(name, statements string) string {
	m.t.Helper()
	must.OK(m.t, os.MkdirAll(filepath.Dir(m.Path(name)), 0o755))
	return strings.TrimSpace(string(must.Get(exec.Command("sqlite3", m.Path(name), statements).Output())(m.t)))
}

// startServer stands in for systemd. OpenBao sees the machine's /opt and /var/log.
func (m *machine) startServer(context.Context) error {
	if m.server != nil {
		return nil
	}
	m.server = exec.Command("unshare", "--mount", "sh", "-ec",
		`mount --bind "$0/opt" /opt; mount --bind "$0/var/log" /var/log; exec "$1" server -config="$0/etc/openbao/openbao.hcl"`,
		m.Root, must.Get(baotest.FindBao())(m.t))
	m.server.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // so that its plugin stops with it
	return m.server.Start()
}

func (m *machine) Start(ctx context.Context) error {
	if m.startErr != nil {
		return m.startErr
	}
	return m.startServer(ctx)
}

func (m *machine) Stop(context.Context) error {
	if !m.ignoresStop {
		m.stopServer()
	}
	return nil
}

func (m *machine) AutoUnseal(context.Context) bool {
	if m.keyShares != nil {
		m.connect("").Unseal(m.keyShares...)
	}
	return m.keyShares != nil
}

func (m *machine) finish(bao *openbao.Client, o *operator) {
	m.t.Helper()
	must.OK(m.t, Finish(m.Machine, func() *openbao.Client { return bao }, o))
}

func (m *machine) stopServer() {
	if m.server != nil {
		syscall.Kill(-m.server.Process.Pid, syscall.SIGKILL)
		m.server.Wait()
		m.server = nil
	}
}

func (m *machine) connect(token string) *openbao.Client {
	m.t.Helper()
	endpoint := must.Get((&Restore{Machine: m.Machine}).findEndpoint())(m.t)
	return endpoint.connect(m.t.Context()).WithToken(token)
}

// A site is the machine "bao" before its loss, with two of three unseal keys needed.
type site struct {
	*machine
	unsealKeys []string
	rootToken  string
	bao        *openbao.Client
	now        time.Time
}

func freePort(t testing.TB) string {
	listener := must.Get(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer listener.Close()
	return fmt.Sprint(listener.Addr().(*net.TCPAddr).Port)
}

// installServer starts an OpenBao that is not initialized.
func (m *machine) installServer(config string) (port string) {
	t := m.t
	if m.ca == nil {
		m.ca = must.Get(listenerca.New("listener"))(t)
	}
	ca := m.ca
	m.write(caFile, string(ca.PEM()), 0o644)
	certificate, key, err := ca.IssueServerCert("bao", []string{serverName}, nil)
	must.OK(t, err)
	port = freePort(t)
	m.write(certFile, string(certificate), 0o644)
	m.write(keyFile, string(key), 0o600)
	m.write(backup.ServerConfigFile, strings.NewReplacer("{port}", port, "{peer}", freePort(t)).Replace(config), 0o644)
	must.OK(t, os.MkdirAll(m.Path("/opt/openbao/data"), 0o700))
	must.OK(t, os.MkdirAll(m.Path("/var/log/elsewhere"), 0o755))
	must.OK(t, m.startServer(t.Context()))
	must.OK(t, awaitListener(m.connect("")))
	return port
}

func newSite(t testing.TB) *site { return newMachine(t, "bao").becomeSite(serverConfig) }

func (m *machine) becomeSite(text string) *site {
	t := m.t
	s := &site{machine: m, now: time.Now().Add(-72 * time.Hour)}
	port := s.installServer(text)
	config := &api.Config{Address: "https://127.0.0.1:" + port, HttpClient: api.DefaultConfig().HttpClient}
	must.OK(t, config.ConfigureTLS(&api.TLSConfig{CACert: s.Path(certFile), TLSServerName: serverName}))
	secrets := must.Get(must.Get(api.NewClient(config))(t).Sys().Init(&api.InitRequest{SecretShares: 3, SecretThreshold: 2}))(t)
	s.unsealKeys, s.rootToken = secrets.KeysB64[:2], secrets.RootToken
	s.bao = s.connect(s.rootToken)
	s.bao.Unseal(s.unsealKeys...)
	must.OK(t, await(s.bao, "become active", (*openbao.Client).IsActive))

	s.bao.Apply(openbao.Write("sys/mounts/kv", openbao.Fields{"type": "kv"}))
	s.bao.Apply(openbao.Write("kv/app", openbao.Fields{"value": "from the backup"}))
	s.bao.Apply(openbao.Write("sys/policies/acl/admin", openbao.Fields{"policy": `path "*" { capabilities = ["create", "read", "update", "delete", "list", "sudo"] }`}))
	s.bao.Apply(openbao.Write("sys/auth/userpass", openbao.Fields{"type": "userpass"}))
	s.bao.Apply(openbao.Write("auth/userpass/users/ada", openbao.Fields{"password": password, "token_policies": "admin"}))
	s.bao.Apply(openbao.Write("auth/userpass/users/guest", openbao.Fields{"password": password}))
	must.OK(t, s.bao.Err())
	return s
}

// addFleet restarts OpenBao with the plugins in dir, and runs "omen init" in each namespace.
func (s *site) addFleet(dir string, namespaces ...string) {
	t := s.t
	s.stopServer()
	s.write(backup.ServerConfigFile, s.read(backup.ServerConfigFile)+fmt.Sprintf("plugin_directory = %q\n", dir), 0o644)
	must.OK(t, s.startServer(t.Context()))
	must.OK(t, awaitListener(s.bao))
	s.bao.Unseal(s.unsealKeys...)
	must.OK(t, await(s.bao, "become active", (*openbao.Client).IsActive))
	for _, namespace := range namespaces {
		if parent, name := path.Split(namespace); name != "" {
			s.bao.WithNamespace(parent).Apply(openbao.Write("sys/namespaces/"+name, nil))
		}
		bao := openbao.ConnectToHost(t.Context(), loopback, s.bao.Address, s.Path(caFile)).WithToken(s.rootToken)
		plan, _ := setup.Init(bao.WithNamespace(namespace), setup.InitOptions{})
		must.OK(t, plan.Execute())
	}
	must.OK(t, s.bao.Err())
}

func buildPlugin(t testing.TB) (dir string) {
	dir = t.TempDir()
	must.Get(baotest.BuildPlugin(t.Context(), dir, "v0.3.1"))(t)
	return dir
}

func (s *site) fleet(namespace string) *openbao.Client {
	return s.bao.WithNamespace(namespace).FindMounts()
}

// addJobTokens gives the machine the tokens that omen-setup creates, and returns them.
func (s *site) addJobTokens() (tokens []string) {
	s.bao.Apply(openbao.Write("sys/policies/acl/omen-status", openbao.Fields{"policy": `path "sys/storage/raft/configuration" { capabilities = ["read", "sudo"] }`}))
	for _, job := range jobTokens {
		tokens = append(tokens, s.bao.CreateJobToken(job.policy, job.hasDefaultPolicy))
		s.write(job.file, tokens[len(tokens)-1]+"\n", 0o600)
	}
	must.OK(s.t, s.bao.Err())
	return tokens
}

// addKeylime gives a machine the enabled units and the files of Keylime's servers.
func (m *machine) addKeylime() {
	for _, server := range []string{"verifier", "registrar"} {
		m.write("/etc/systemd/system/multi-user.target.wants/keylime_"+server+".service", "", 0o644)
	}
	m.write("/etc/keylime/verifier.conf.d/10-site.conf", "[verifier]\nquote_interval = 30\n", 0o640)
	m.sql("/var/lib/keylime/reg_data.sqlite", "CREATE TABLE registrarmain (agent_id); INSERT INTO registrarmain VALUES ('registered-agent')")
	m.sql(verifierFile, `CREATE TABLE verifiermain (boottime, next_ima_ml_entry, pcr10, last_event_id, operational_state, meta_data);
		INSERT INTO verifiermain VALUES (1700000000, 120, x'01', 'ima.validation.ima-ng.not_in_allowlist', 9, '{}')`)
}

// job returns the next night's job of a machine of the site, which writes to dir.
func (s *site) job(m *machine, dir string) backup.Job {
	s.now = s.now.Add(time.Second)
	token := must.Get(s.jobToken())(m.t)
	return backup.Job{Machine: m.Machine, Dir: dir, Now: s.now, CAFile: caFile, Connect: func() *openbao.Client { return s.connect(token) }}
}

// jobToken creates a token with the shipped policy.
func (s *site) jobToken() (string, error) {
	policy, err := os.ReadFile("../../../dist/backup/omen-backup.hcl")
	s.bao.Apply(openbao.Write("sys/policies/acl/omen-backup", openbao.Fields{"policy": string(policy)}))
	s.bao.Apply(openbao.Write("auth/userpass/users/job", openbao.Fields{"password": password, "token_policies": "omen-backup"}))
	token := s.bao.LogInWithPassword("job", password)
	return token, errors.Join(err, s.bao.Err())
}

// save runs a machine's job in a new directory, and returns the files.
func (s *site) save(t testing.TB, m *machine) []string {
	t.Helper()
	return must.Get(s.job(m, t.TempDir()).Run(t.Context()))(t).Files
}

// An operator answers from a list.
type operator struct {
	answers    []string
	transcript strings.Builder
	onConfirm  func() error
}

func (o *operator) Say(format string, args ...any) { fmt.Fprintf(&o.transcript, format+"\n", args...) }

func (o *operator) Ask(question string) (string, error) {
	if len(o.answers) == 0 {
		return "", fmt.Errorf("no answer to %q", question)
	}
	answer := o.answers[0]
	o.answers = o.answers[1:]
	return answer, nil
}

func (o *operator) AskSecret(question string) (string, error) { return o.Ask(question) }

func (o *operator) Confirm(string) error {
	if o.onConfirm == nil {
		return nil
	}
	return o.onConfirm()
}

// asRoot returns an operator with the right keys and the root token.
func (s *site) asRoot() *operator {
	return &operator{answers: []string{s.unsealKeys[0], "Unseal Key 2: " + s.unsealKeys[1], "", s.rootToken}}
}

// newRestore prepares one run of the command.
func (m *machine) newRestore(path string, o *operator) *Restore {
	m.t.Helper()
	return &Restore{
		Machine: m.Machine, Backup: must.Get(backup.Open(path))(m.t), Operator: o, TokenFile: m.Path("/token"),
		ServerProgram: must.Get(baotest.FindBao())(m.t), ServerUser: "nobody", Server: m,
	}
}

func (r *Restore) begin(t testing.TB) error {
	_, err := r.Begin(t.Context())
	return err
}

func wantError(t testing.TB, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("got the error %v, want %q", err, text)
	}
}

func wantText(t testing.TB, got string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(got, part) {
			t.Errorf("%q is missing in:\n%s", part, got)
		}
	}
}

// wantUnchanged checks that a new machine has no file.
func (m *machine) wantUnchanged() {
	m.t.Helper()
	files := must.Get(exec.Command("find", m.Root, "!", "-type", "d").Output())(m.t)
	if len(files) > 0 || m.server != nil {
		m.t.Errorf("OpenBao runs: %t; the machine has:\n%s", m.server != nil, files)
	}
}
