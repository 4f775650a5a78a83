// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

var loginCheckTests = map[string]func(*testing.T){
	"auth-mount": func(t *testing.T) {
		h := newEnrolledHost(t)
		h.wantOK("auth-mount")
		h.openbao["auth_path"] = `"auth/other"`
		h.wantResult("auth-mount", Problem, "denied")
	},
	"plugin-version": func(t *testing.T) {
		h := newEnrolledHost(t)
		h.wantOK("plugin-version")
		useRejectingServer(h.testHost, attest.RuleSyntax)
		h.wantResult("plugin-version", Problem, "syntax")
	},
	"auth-role": func(t *testing.T) {
		h := newEnrolledHost(t)
		h.wantOK("auth-role")
		h.openbao["role"] = `"none"`
		h.wantResult("auth-role", Problem, "role")
	},
	"host-known": func(t *testing.T) {
		h := newEnrolledHost(t)
		h.wantOK("host-known")
		h.server.write(t, "auth/tpm/host/"+h.name+"/quarantine", nil)
		h.wantResult("host-known", Problem, "quarantined")
		h.server.write(t, "auth/tpm/host/"+h.name+"/enable", nil)
		unknownHost := newUnenrolledHostWithTPM(t, 1)
		unknownHost.wantResult("host-known", Problem, "no host is enrolled with this TPM")
		unknownHost.openbao["role"] = `"waiting"`
		unknownHost.wantResult("host-known", Problem, "is waiting for an operator's approval")
		h.checkNoPersistentAK()
	},
	"login": func(t *testing.T) {
		h := newEnrolledHost(t)
		h.wantOK("login")
		h.server.write(t, "auth/tpm/host/"+h.name, map[string]any{"pcr_digests": strings.Repeat("00", 32)})
		h.wantResult("login", Problem, "boot-policy")
		must.OK(t, os.Remove(h.path("event-log")))
		h.server.write(t, "auth/tpm/host/"+h.name, map[string]any{"pcr_digests": ""})
		h.wantOK("login")
		h.checkNoPersistentAK()
	},
	"host-rights": func(t *testing.T) {
		h := newEnrolledHost(t)
		h.wantOK("host-rights")
		entity := "identity/entity/id/" + h.entityID()
		h.server.write(t, entity, map[string]any{"policies": "administrator"})
		h.wantResult("host-rights", Warning, "identity entity in OpenBao: administrator")
		h.server.write(t, entity, map[string]any{"policies": "", "disabled": true})
		h.wantResult("auth-mount", Problem, "permission denied")
		h.server.delete(t, entity)
		h.wantOK("host-rights")
	},
}

// entityID returns the ID of the identity entity that OpenBao created at the host's first login.
func (h *enrolledHost) entityID() string {
	h.t.Helper()
	admin, err := h.server.Nodes[0].AdminClient()
	must.OK(h.t, err)
	mounts, err := admin.Sys().ListAuthWithContext(h.t.Context())
	must.OK(h.t, err)
	found, err := h.server.Nodes[0].Write(h.t.Context(), "identity/lookup/entity", map[string]any{
		"alias_name": string(h.tpmID()), "alias_mount_accessor": mounts["tpm/"].Accessor,
	})
	must.OK(h.t, err)
	return found.Data["id"].(string)
}

// useRejectingServer points h at a fake server that rejects every challenge with rule. It simulates
// a plugin with a different protocol version, since no such plugin exists.
func useRejectingServer(h *testHost, rule attest.Rule) {
	h.t.Helper()
	node := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/health") {
			fmt.Fprintf(w, `{"initialized":true,"version":"2.7.2","server_time_utc":%d}`, time.Now().Unix())
			return
		}
		w.WriteHeader(rule.Status())
		fmt.Fprintf(w, `{"errors":[%q]}`, attest.RefusalPrefix+string(rule))
	}))
	node.Config.ErrorLog = log.New(io.Discard, "", 0)
	node.StartTLS()
	h.t.Cleanup(node.Close)
	h.writeFile("fake.pem", string(certPEM(node.Certificate().Raw)), 0o644)
	h.openbao["addresses"] = fmt.Sprintf("[%q]", node.URL)
	h.openbao["ca_file"] = quoted(h.path("fake.pem"))
}

// For a role with require_resident, the trial login must present a temporary TPM key and discard it
// afterwards.
func TestLoginCheckWithRequireResident(t *testing.T) {
	h := newEnrolledHost(t)
	h.server.write(t, "auth/tpm/role/resident", map[string]any{
		"pcrs": []string{"7"}, "way_in": "allow-list", "ek_classes": "virtual", "token_no_default_policy": true, "require_resident": true,
	})
	h.server.write(t, "auth/tpm/host/"+h.name, map[string]any{"roles": "keylime,resident"})
	h.openbao["role"] = `"resident"`
	h.wantResult("login", Problem, "refused: key")
	h.setCertificate("tenant", strings.Replace(h.certs["tenant"], `"file"`, `"tpm"`+"\nloads_tss2 = true", 1))
	h.wantOK("login")
	h.checkNoPersistentAK()
}
