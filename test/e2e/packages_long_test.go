// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/testutil/dpkgtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// A packageHost has attest_programs and an empty dpkg database. The test answers in place of the controller.
type packageHost struct {
	*testHost
	t                 *testing.T
	ctx               context.Context
	admin, controller *api.Client
}

func newPackageHost(t *testing.T) *packageHost {
	t.Helper()
	ctx, env := sharedEnv(t)
	h := &packageHost{testHost: env.addHost(ctx, t, "packages", testnet.Tenant), t: t, ctx: ctx}
	must.Get(h.MustRun(ctx, "sh", "-ec", `for dir in /etc/apt /etc/dpkg /var/lib/dpkg /var/lib/apt /var/cache; do mount -t tmpfs none $dir; done
		mkdir -p /etc/apt/apt.conf.d /etc/dpkg/dpkg.cfg.d /var/lib/dpkg/updates /var/lib/dpkg/info /var/log/apt; touch /var/lib/dpkg/status`))(t)
	for _, name := range []string{"known", "unknown", "other"} {
		must.OK(t, h.WriteFile("/run/"+name+".deb", must.Get(os.ReadFile(dpkgtest.Build(t, name, "1")))(t), 0o644))
	}
	h.admin = must.Get(env.Network.Bao.AdminClient(ctx))(t)
	policy := must.Get(h.admin.Sys().GetPolicyWithContext(ctx, "omen-host-"+h.Name))(t)
	policy += fmt.Sprintf(`path %q { capabilities = ["read", "update"] }`+"\n"+`path "auth/tpm/keylime" { capabilities = ["update"] }`, h.listPath())
	must.OK(t, h.admin.Sys().PutPolicyWithContext(ctx, "omen-host-"+h.Name, policy))
	h.write("keylime", map[string]any{"programs": true, "address": h.IP})
	h.controller = env.baoClient(t, env.login(ctx, t, h.Host))
	return h
}

func (h *packageHost) listPath() string { return keylimestate.PackagesPath("auth/tpm", h.Name) }

func (h *packageHost) write(path string, data map[string]any) {
	h.t.Helper()
	must.Get(h.admin.Logical().WriteWithContext(h.ctx, "auth/tpm/host/"+h.Name+"/"+path, data))(h.t)
}

// answerList waits for an unanswered list that contains want, and allows it except for the refused packages.
func (h *packageHost) answerList(want string, refused ...string) {
	h.t.Helper()
	var status keylimestate.PackageStatus
	wait.For(h.t, testTimeout, "a list with "+want, func() bool {
		secret := must.Get(h.admin.Logical().ReadWithDataWithContext(h.ctx, h.listPath(), map[string][]string{"text": {"true"}}))(h.t)
		status = keylimestate.PackageStatus{}
		convertViaJSON(h.t, secret.Data, &status)
		return strings.Contains(status.List, want) && (status.Answer == nil || status.Answer.List != status.Digest)
	})
	answer := keylimestate.Programs{Stage: keylimestate.StageChecked, List: status.Digest}
	for _, name := range refused {
		p := packagelist.Package{Name: name, Architecture: "all", Version: "1"}
		answer.Refused = append(answer.Refused, keylimestate.Refusal{Package: p, Reason: keylimestate.RefusedUnknown})
	}
	update := keylimestate.Update{Host: h.Name, Status: keylimestate.Status{State: keylimestate.Attested}, Programs: answer.Bounded()}
	body := must.Get((&keylimestate.Report{Hosts: []keylimestate.Update{update}}).Encode())(h.t)
	must.Get(h.controller.Logical().WriteBytesWithContext(h.ctx, "auth/tpm/keylime", body))(h.t)
}

// start runs a shell command. The returned function waits for it, and checks its exit code and its output.
func (h *packageHost) start(command string) func(code int, want ...string) {
	done := make(chan testnet.Result, 1)
	go func() {
		result, _ := h.Run(h.ctx, "sh", "-c", command+" 2>&1")
		done <- result
	}()
	return func(code int, want ...string) {
		h.t.Helper()
		result := <-done
		h.t.Logf("%s\n%s", command, result.Stdout)
		for _, text := range want {
			if !strings.Contains(result.Stdout, text) {
				h.t.Errorf("the output lacks %q", text)
			}
		}
		if result.Code != code {
			h.t.Fatal(result.ExitCodeError(h.Host, code))
		}
	}
}

func (h *packageHost) waitForAlarm(want bool) {
	h.t.Helper()
	wait.For(h.t, testTimeout, "the host's report", func() bool {
		secret := must.Get(h.admin.Logical().ReadWithContext(h.ctx, "auth/tpm/host/"+h.Name))(h.t)
		return strings.Contains(fmt.Sprint(secret.Data), "kind:packages") == want
	})
}

func TestAptWaitsForAnswerToPackageList(t *testing.T) {
	t.Parallel()
	h := newPackageHost(t)
	d := startDaemon(h.ctx, t, h.Host)
	h.answerList("omen-package-list")

	finish := h.start("apt-get -y install /run/known.deb")
	h.answerList("known all 1")
	finish(0, "for Keylime's verifier to allow known 1", "Setting up known")

	finish = h.start("cd /run; dpkg -i unknown.deb")
	h.answerList("unknown all 1", "unknown")
	finish(2, "unknown 1 is in no signed package source", "OMEN_ALLOW_PACKAGES=1")
	h.waitForAlarm(true)

	const breakConfig = "mv " + testnet.AgentConfig + " /run/agent.toml; "
	h.start(breakConfig+"dpkg -i /run/other.deb")(2, "agent.toml", "OMEN_ALLOW_PACKAGES=1")
	h.start("dpkg --purge known && OMEN_ALLOW_PACKAGES=1 apt-get -y install /run/other.deb && mv /run/agent.toml " + testnet.AgentConfig)(0)
	h.answerList("[installed]\nother all 1\n")

	h.write("quarantine", nil)
	h.start("apt-get -y install /run/unknown.deb")(0, "Setting up unknown")
	h.write("enable", nil)
	h.answerList("other all 1\nunknown all 1\n")
	if status := runAgent(h.ctx, t, h.Host, "status"); strings.Contains(status.Stdout, "installation of packages") {
		t.Errorf("the alarm remains:\n%s", status.Stdout)
	}

	d.terminate(h.ctx, t)
	h.write("keylime", map[string]any{"address": h.IP})
	h.start("apt-get -y install /run/known.deb")(0, "Setting up known")
}
