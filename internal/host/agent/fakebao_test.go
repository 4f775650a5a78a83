// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"io"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/shared/restoregap"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/issuer"
	"funlab.casa/omen/tpmsim"
)

// A fakeBao is a fake OpenBao server that responds to logins according to a script. It can simulate
// rejections and leader changes.
type fakeBao struct {
	*httptest.Server
	t           *testing.T
	mu          sync.Mutex
	loginScript []string               // queued login responses (see handleLogin); logins succeed once it is empty
	wrapScript  []string               // states of wrapping tokens: "ticket", "spent", "swapped" or "lost"
	paths       []string               // paths of all received requests
	logins      []*attest.LoginRequest // received login requests

	policies    []string // policies of the issued tokens
	restores    string   // the gaps of OpenBao's restores
	restriction string   // cause for which tokens are restricted, or ""
	loginKey    string   // what the tokens' metadata has about the login key
	programs    string   // what the tokens' metadata has about attest_programs
	packages    []string // queued responses about the list of packages, as JSON or "denied"
	roleJSON    string   // JSON of pki_int/roles/spire.nginx; if "", reads are denied
	// rejectIntermediates, if set, is the rule under which a challenge request with EK
	// intermediates is rejected.
	rejectIntermediates attest.Rule
	// makeChallenge, if set, replaces the challenge of kind "known".
	makeChallenge func(*attest.ChallengeRequest) attest.Challenge
	reports       []*report.Report // received reports; if nil, reports are denied
	// secretResponses holds the response for the secret "wifi", either a value or an HTTP status. It is
	// keyed by "hosts" or "shared".
	secretResponses map[string]string
	secretVersions  map[string]fakeVersion
	kvMountUUID     string // UUID of the kv/ mount; if "", reads of the UUID are denied
}

func newFakeBao(t *testing.T, script ...string) *fakeBao {
	t.Helper()
	s := &fakeBao{t: t, loginScript: script, kvMountUUID: "first"}
	s.Server = httptest.NewUnstartedServer(s)
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.StartTLS()
	t.Cleanup(s.Close)
	return s
}

var wrappedTicket = bytes.Repeat([]byte{0x71}, attest.TicketSize)

// ServeHTTP implements http.Handler.
func (b *fakeBao) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	b.mu.Lock()
	defer b.mu.Unlock()
	body, _ := io.ReadAll(r.Body)
	path := strings.TrimPrefix(r.URL.Path, "/v1/")
	b.paths = append(b.paths, path)
	switch path {
	case "auth/tpm/challenge":
		m, err := attest.DecodeChallengeRequest(body)
		if err != nil || b.rejectIntermediates != "" && m.Intermediates != nil {
			writeError(w, b.rejectIntermediates.Status(), attest.RefusalPrefix+string(b.rejectIntermediates))
			return
		}
		if b.makeChallenge != nil {
			writeJSON(w, map[string]any{"data": b.makeChallenge(m)})
			return
		}
		writeJSON(w, map[string]any{"data": attest.Challenge{Challenge: []byte("sealed"), Kind: attest.KindKnown,
			Nonce: make([]byte, attest.SecretSize), PCRSelection: attest.Selection{Bank: "sha256", PCRs: []int{0, 7}}}})
	case "auth/tpm/login":
		m, err := attest.DecodeLoginRequest(body)
		if err != nil {
			b.t.Error(err)
		}
		b.logins = append(b.logins, m)
		b.handleLogin(w, popScript(&b.loginScript))
	case "pki_int/sign/spire.client":
		writeError(w, 403, "permission denied")
	case "pki_int/sign/spire.nginx":
		writeError(w, 400, "subject alternate name gone.test not allowed by this role")
	case "pki_int/roles/spire.nginx":
		if b.roleJSON == "" {
			writeError(w, 403, "permission denied")
			return
		}
		writeJSON(w, map[string]any{"data": json.RawMessage(b.roleJSON)})
	case report.Path("auth/tpm", "spire"):
		decoded, err := report.Decode(body)
		if err != nil || b.reports == nil {
			writeError(w, 403, "permission denied")
			return
		}
		b.reports = append(b.reports, decoded)
		writeJSON(w, map[string]any{"data": map[string]any{"at": time.Now()}})
	case "auth/tpm/host/spire/packages":
		b.handlePackages(w)
	case "pki_int/ca_chain":
		writeError(w, 404, "no handler for route")
	case "kv/data/hosts/spire/wifi", "kv/data/shared/wifi":
		b.handleReadValue(w, strings.Split(path, "/")[2])
	case "sys/internal/ui/mounts/kv":
		b.handleReadMount(w)
	case "sys/health":
		writeJSON(w, map[string]any{"initialized": true, "version": "2.7.2", "server_time_utc": time.Now().Unix()})
	case "sys/wrapping/lookup", "sys/wrapping/unwrap":
		b.handleWrapping(w, path)
	default:
		b.t.Errorf("asked for %s", path)
	}
}

func popScript(script *[]string) string {
	if len(*script) == 0 {
		return ""
	}
	action := (*script)[0]
	*script = (*script)[1:]
	return action
}

func (b *fakeBao) handleLogin(w http.ResponseWriter, action string) {
	switch action {
	case "":
		writeJSON(w, map[string]any{"data": map[string]any{"renew_after": 3600}, "auth": map[string]any{
			"client_token": "b.token", "lease_duration": 120, "policies": b.policies, "metadata": map[string]string{"unattested": b.restriction, restoregap.Metadata: b.restores, "login_key": b.loginKey, "programs": b.programs, "host": "spire"}}})
	case "cut":
		panic(http.ErrAbortHandler)
	case "redirect":
		w.WriteHeader(http.StatusTemporaryRedirect)
	case "busy":
		w.WriteHeader(http.StatusTooManyRequests)
	case "failing":
		writeError(w, 500, "local node not active but active cluster node not found")
	default:
		rule := attest.Rule(action)
		writeError(w, rule.Status(), attest.RefusalPrefix+action)
	}
}

// handleWrapping serves lookup and unwrap requests for the wrapping token. A lookup does not
// consume the token.
func (b *fakeBao) handleWrapping(w http.ResponseWriter, path string) {
	action := "spent"
	if len(b.wrapScript) > 0 {
		action = b.wrapScript[0]
	}
	switch {
	case action == "spent":
		writeError(w, 400, "wrapping token is not valid or does not exist")
	case action == "swapped":
		writeJSON(w, map[string]any{"data": map[string]any{"creation_path": "sys/wrapping/wrap"}})
	case path == "sys/wrapping/lookup":
		writeJSON(w, map[string]any{"data": map[string]any{"creation_path": "auth/tpm/ticket"}})
	default:
		popScript(&b.wrapScript)
		if action == "lost" {
			panic(http.ErrAbortHandler)
		}
		writeJSON(w, map[string]any{"data": map[string]any{"ticket": base64.StdEncoding.EncodeToString(wrappedTicket)}})
	}
}

func writeJSON(w http.ResponseWriter, body map[string]any) { _ = json.NewEncoder(w).Encode(body) }

func writeError(w http.ResponseWriter, status int, text string) {
	w.WriteHeader(status)
	writeJSON(w, map[string]any{"errors": []string{text}})
}

// countRequests returns the number of requests whose path ends in suffix.
func (b *fakeBao) countRequests(suffix string) (n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, path := range b.paths {
		if strings.HasSuffix(path, suffix) {
			n++
		}
	}
	return n
}

// A loginFixture is an agent with everything that a login needs.
type loginFixture struct {
	*Agent
	sim       *tpmsim.TPM
	logOutput bytes.Buffer
}

// newLoginFixture returns an agent with a simulated TPM and an event log, which logs in to the
// given servers.
func newLoginFixture(t *testing.T, servers ...*fakeBao) *loginFixture {
	t.Helper()
	testenv.Require(t, testenv.Swtpm())
	dir := t.TempDir()
	ca := filepath.Join(dir, "ca.pem")
	eventLog := filepath.Join(dir, "log")
	writePrivateFile(t, ca, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: servers[0].Certificate().Raw})))
	writePrivateFile(t, eventLog, "an event log")
	openbao := config.OpenBao{CAFile: ca, AuthPath: "auth/tpm", Role: "keylime", WantedName: "spire"}
	for _, s := range servers {
		openbao.Addresses = append(openbao.Addresses, s.URL)
	}
	client, err := bao.New(bao.Config{Addresses: openbao.Addresses, CAFile: ca, AuthPath: openbao.AuthPath})
	must.OK(t, err)
	t.Cleanup(client.Close)
	f := &loginFixture{sim: tpmsim.Start(t)}
	f.Agent = newTestAgent(&config.Config{OpenBao: openbao}, &install.Installer{Root: dir, StateDir: "/sets"}, filepath.Join(dir, "state"))
	f.bao = client
	f.log = slog.New(slog.NewTextHandler(&f.logOutput, nil))
	f.tpm.Device = f.sim.Device()
	f.tpm.EventLog = eventLog
	return f
}

func writePrivateFile(t *testing.T, path, text string) {
	t.Helper()
	must.OK(t, os.WriteFile(path, []byte(text), 0o600))
}

// login attests the host and logs in with one new key.
func (f *loginFixture) login(t *testing.T, ticket *TicketFile) (*bao.Session, error) {
	t.Helper()
	key, err := issuer.NewKey(t.Context(), issuer.ModeFile, nil)
	must.OK(t, err)
	r := f.newRenewalWithOrders(&order{key: key})
	err = r.withTPM(t.Context(), r.attestAndLogIn("keylime", ticket))
	return r.session, err
}

func (a *Agent) newRenewalWithOrders(orders ...*order) *renewal {
	r := a.newRenewal()
	r.orders = orders
	return r
}
