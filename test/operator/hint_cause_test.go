// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"net/http"
	"strings"
	"testing"
)

// The exit codes are those that the status has always had.
func TestForeignResponseIsNotBlamedOnOpenBao(t *testing.T) {
	t.Parallel()
	newFleet(t)
	for _, tc := range []struct {
		status             int
		body               string
		code, codeOfStatus int
	}{
		{403, "Forbidden", 3, 3}, {403, "", 3, 3}, {401, `{"message":"no"}`, 3, 3}, {404, "<html>", 4, 4},
		{200, "<html>", 4, 4}, {200, `{"status":"ok"}`, 1, 10}, {303, "", 1, 10},
	} {
		handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(tc.status)
			_, _ = w.Write([]byte(tc.body))
		})
		for command, code := range map[string]int{"hosts": tc.code, "init -y": tc.code, "status": tc.codeOfStatus} {
			got := runThroughProxy(t, handler, "omen "+command)
			got.expect(code, "his response is not from OpenBao")
			got.expectAbsent("token")
		}
	}
}

func TestProxyThatRefusesSomeRequestsIsNotBlamedOnToken(t *testing.T) {
	t.Parallel()
	f := newKeylimeFleet(t)
	forward := openBaoProxy(t)
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "/sys/policies/") || strings.HasSuffix(r.URL.Path, "/keylime") {
			http.Error(w, "Forbidden", http.StatusForbidden)
			return
		}
		forward.ServeHTTP(w, r)
	})
	got := runThroughProxy(t, handler, "omen status --file "+f.file)
	got.expect(10, "Cannot read the policies of hosts", "proxy in front of OpenBao")
	got.expectAbsent("This token may not")
}

func TestTokenThatHasRunOutOfUsesIsNamed(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.Enrol("web", "nginx", "web.example.test")
	token := runShell(t, "bao token create -field=token -use-limit=1")
	token.expect(0)
	setenv(t, "BAO_TOKEN", strings.TrimSpace(token.stdout))
	runShell(t, "bao policy list") // a denied request counts as a use too
	for _, command := range []string{"hosts", "status", "init -y"} {
		got := runOmenLine(t, command)
		got.expect(3, `run out of uses \(token_num_uses\)`)
	}
}

func TestInitNamesRootNamespaceToNamespaceAdministrator(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.Write("sys/policies/acl/admin", map[string]any{"policy": `path "*" { capabilities = ["create", "read", "update", "delete", "list", "patch", "sudo"] }`})
	setenv(t, "BAO_TOKEN", f.CreateToken("admin"))
	runOmenLine(t, "init -y").expect(3, "a token of the root namespace")
}

// A token without the policy default cannot run "bao token capabilities", although it has not expired.
func TestStatusTokenWithoutDefaultPolicy(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.StoreJoinDocument()
	runShell(t, "omen init --policies | sh").expect(0)
	token := runShell(t, "bao token create -field=token -orphan -period=720h -no-default-policy -policy=omen-status")
	token.expect(0)
	setenv(t, "BAO_TOKEN", strings.TrimSpace(token.stdout))
	runOmenLine(t, "status --renew-token").expect(0)

	denied := runOmenLine(t, "pending")
	denied.expect(3, "If the token has the policy default, this command shows")
	denied.expectAbsent("refused too")
}
