// SPDX-License-Identifier: Apache-2.0

package keylime_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/testutil/aptrepo"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// publishPrograms makes a signed repository the only apt source of host spire. It has one package for
// each name, with the program that the Keylime agent measures as /usr/bin/NAME.
func (c *controllerEnv) publishPrograms(names ...string) map[string]packagelist.File {
	repository := aptrepo.New(c.t)
	files := map[string]packagelist.File{}
	for _, name := range names {
		path := "/usr/bin/" + name
		files[name] = repository.Add(c.t, aptrepo.Package{Name: name, Architecture: "amd64", Files: map[string]string{path: "the content of " + path}})
	}
	repository.Publish(c.t)
	must.Get(c.Spire.MustRun(c.ctx, "mount", "-t", "tmpfs", "tmpfs", "/etc/apt"))(c.t)
	repository.Install(c.t, c.Spire.RootDir())
	return files
}

func (c *controllerEnv) sendList(list packagelist.List) {
	c.t.Helper()
	list.Time = time.Now()
	c.writeAuthEndpoint("host/auth/packages", map[string]any{"list": list.String()})
}

// waitForAnswer runs the controller until it has answered the list of host auth with the given stage. It
// takes the place of systemd, and starts the downloads.
func (c *controllerEnv) waitForAnswer(stage keylimestate.Stage) *keylimestate.Programs {
	c.t.Helper()
	var record keylimestate.Record
	wait.ForSuccess(c.t, 3*time.Minute, func(context.Context) error {
		c.poll(1)
		if requests, _ := c.Spire.ReadDir("/run/omen-agent-packages/requests"); len(requests) > 1 {
			must.Get(c.Spire.MustRunAgent(c.ctx, "fetch-packages"))(c.t)
		}
		record = c.hostRecord("auth")
		if answer := record.Programs; answer == nil || answer.Stage != stage || answer.List != record.ListDigest {
			return fmt.Errorf("the answer is %+v, with the status %+v", answer, record.Status)
		}
		return nil
	})
	return record.Programs
}

// run lets host auth run a program, and checks that it then passes two more quotes.
func (c *controllerEnv) run(program string) {
	c.t.Helper()
	must.OK(c.t, c.agent.Measure(program))
	before := must.Get(c.fetchAgentStatus(c.ctx))(c.t)
	after := c.waitForAgentStatus(c.ctx, c.t, time.Minute, func(s agentStatus) bool { return s.State == stateInvalidQuote || s.Count > before.Count+1 })
	if after.State == stateInvalidQuote {
		c.t.Fatalf("%s has failed the host: %+v", program, after)
	}
}

func TestControllerBuildsHostsPolicyFromItsPackages(t *testing.T) {
	c := newControllerEnv(t)
	c.addPolicyRule(c.ctx, t, `path "auth/tpm/host/+/packages" { capabilities = ["read"] }`)
	files := c.publishPrograms("true", "old", "new", "other")
	c.writeAuthEndpoint("host/auth/keylime", map[string]any{"address": testnet.AuthIP, "programs": true})
	c.waitForState("auth", "attested")

	t.Log("the host has run a program that its packages lack")
	must.OK(t, c.agent.Measure("/usr/bin/old"))
	c.sendList(packagelist.List{Installed: []packagelist.Package{files["true"].Package}, Ready: true})
	checkEqual(t, strings.Join(c.waitForAnswer(keylimestate.StageUnlisted).Paths, " "), "/usr/bin/old")
	checkEqual(t, string(c.hostRecord("auth").Status.Checks), "identity")

	t.Log("the policy is assigned after a clean check")
	installed := []packagelist.Package{files["true"].Package, files["old"].Package}
	c.sendList(packagelist.List{Installed: installed, Ready: true})
	c.waitForAnswer(keylimestate.StageChecked)
	status := c.waitForState("auth", "attested").Status
	policy := keylimestate.HostPolicyName(c.hostRecord("auth").Binding.TPMID)
	checkEqual(t, fmt.Sprint(status.Checks, " ", status.Policy, " ", status.IMAPCR), "programs "+policy+" required")

	t.Log("a new package may run as soon as the list is answered, and a rebuilt package is refused")
	rebuilt := files["other"]
	rebuilt.SHA256 = strings.Repeat("0", 64)
	c.sendList(packagelist.List{Installed: installed, Incoming: []packagelist.File{files["new"], rebuilt}})
	checkEqual(t, fmt.Sprint(c.waitForAnswer(keylimestate.StageChecked).RefusedCount), "1")
	c.run("/usr/bin/new")

	t.Log("a restarted controller adds the agent again, and its whole log passes")
	c.sendList(packagelist.List{Installed: []packagelist.Package{files["true"].Package, files["new"].Package}})
	c.poller = c.startPoller(c.ctx, t)
	c.writeAuthEndpoint("host/auth/keylime", map[string]any{"address": testnet.AuthIP, "programs": true})
	wait.ForSuccess(t, 3*time.Minute, func(context.Context) error {
		if record := c.waitForState("auth", "attested"); record.NeedsAdd() || record.Status.Policy != policy {
			return fmt.Errorf("record %+v", record)
		}
		return nil
	})

	t.Log("a program of a package that the policy lacks is a violation")
	must.OK(t, c.agent.Measure("/usr/bin/other"))
	c.pollUntilAlarm("Keylime fails auth, which is quarantined")

	t.Log("the policy goes with the host")
	must.Get(must.Get(c.Network.Bao.AdminClient(c.ctx))(t).Logical().DeleteWithContext(c.ctx, "auth/tpm/host/auth"))(t)
	c.poll(2)
	var policies map[string][]string
	c.callKeylime(c.ctx, t, http.MethodGet, strings.Replace(verifierAgentsURL, "agents", "allowlists", 1), nil, &policies)
	checkEqual(t, fmt.Sprint(policies), "map[runtimepolicy names:[]]")
}
