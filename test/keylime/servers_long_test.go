// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent

package keylime_test

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// setPythonPath makes Keylime's programs on the host spire prefer the modules in dir.
func (env *testEnv) setPythonPath(ctx context.Context, t *testing.T, dir string) {
	t.Helper()
	for _, name := range []string{"keylime_verifier", "keylime_registrar", "keylime_tenant"} {
		must.Get(env.Spire.MustRun(ctx, "rm", "/usr/bin/"+name))(t)
		launcher := fmt.Sprintf("#!/bin/sh\nexec env PYTHONPATH='%s' '%s/bin/%s' \"$@\"\n", dir, env.Network.Tools.Venv, name)
		must.OK(t, env.Spire.WriteFile("/usr/bin/"+name, []byte(launcher), 0o755))
	}
}

// withRelease selects a release from test/setup/requirements-releases.txt.
func withRelease(release string) envOption {
	return func(ctx context.Context, t *testing.T, env *testEnv) {
		dir, err := filepath.EvalSymlinks(filepath.Join(env.Network.Tools.Module, ".cache", "keylime-releases", release))
		if err != nil {
			t.Fatalf("find Keylime %s: %v: run make setup", release, err)
		}
		env.setPythonPath(ctx, t, dir)
	}
}

func TestOlderServersInPullMode(t *testing.T) {
	for _, release := range []string{"7.12.2", "7.13.1"} {
		t.Run(release, func(t *testing.T) {
			c := newAttestedEnv(t, withRelease(release))
			c.renew(c.ctx, t, c.Spire)
			c.storePolicy("strict")
			c.applyPolicy("strict")
			c.waitUntilShown(attestedWithStrict, "")
			checkContains(t, c.verify(c.ctx, t, 0), "attestation_count rose")

			c.violatePolicy()
			c.pollUntilAlarm("Keylime fails auth, which is quarantined")
			c.reboot()
			c.writeAuthEndpoint("host/auth/enable", nil)
			c.waitUntilShown(attestedWithStrict, "")
		})
	}
}

func TestServerWithoutRequiredAPIGetsOnlyCertificates(t *testing.T) {
	t.Setenv(testnet.RustAgentEnv, "") // this registrar cannot parse the EK certificate as the Rust agent sends it
	c := newControllerEnv(t, withRelease("7.10.0"))
	c.applyPolicy("")
	checkContains(t, c.waitForState("auth", "not-added old-verifier").Status.Detail, "needs Keylime 7.12.2 or later")
	if version := c.fleetState().Poll.APIVersion; version == "" || keylimestate.CheckVerifierAPI(version, false) == nil {
		t.Errorf("the reported API version is %q", version)
	}
	c.renew(c.ctx, t, c.Spire)
}

// pgCtl runs PostgreSQL's pg_ctl on the host spire.
func (env *testEnv) pgCtl(ctx context.Context, t *testing.T, arguments string) {
	t.Helper()
	script := `cd /; set -- /usr/lib/postgresql/*/bin/pg_ctl; "$1" --silent --pgdata /var/lib/keylime/postgresql ` + arguments
	must.Get(env.Spire.MustRun(ctx, "setpriv", "--reuid=keylime", "--regid=keylime", "--clear-groups", "sh", "-c", script))(t)
}

const startPostgreSQL = `start --log /var/log/keylime/postgresql.log --options "-k /run/keylime -h '' -F"`

// withPostgreSQL starts PostgreSQL, and configures the verifier to use it.
func withPostgreSQL(ctx context.Context, t *testing.T, env *testEnv) {
	env.pgCtl(ctx, t, `initdb --options "--no-sync --auth trust --encoding UTF8"`)
	env.pgCtl(ctx, t, startPostgreSQL)
	t.Cleanup(func() { env.pgCtl(context.WithoutCancel(ctx), t, "stop") })
	must.Get(env.Spire.MustRun(ctx, "sh", "-c", "mkdir /run/driver && ln -s /usr/lib/python3/dist-packages/psycopg2 /run/driver"))(t)
	env.setPythonPath(ctx, t, "/run/driver")
	const config = "[verifier]\ndatabase_url = postgresql+psycopg2://keylime@/postgres?host=/run/keylime\n"
	must.OK(t, env.Spire.WriteFile("/etc/keylime/verifier.conf.d/20-database.conf", []byte(config), 0o444))
}

// stallVerifier stops the database until the verifier has stopped polling once more.
func (c *controllerEnv) stallVerifier() {
	c.t.Helper()
	countStalls := func() int {
		return strings.Count(string(must.Get(c.Spire.ReadFile("/var/log/keylime/verifier.log"))(c.t)), "from database. Stopping polling")
	}
	before := countStalls()
	c.pgCtl(c.ctx, c.t, "stop")
	wait.For(c.t, time.Minute, "the verifier to stop polling", func() bool { return countStalls() > before })
	c.pgCtl(c.ctx, c.t, startPostgreSQL)
	c.pollUntilAlarm("Keylime does not attest auth")
}

func TestVerifierThatStallsAfterDatabaseOutageIsRestartedOnce(t *testing.T) {
	c := newAttestedEnv(t, withPostgreSQL)
	c.stallVerifier()
	c.waitUntilShown(attestedWithBase, "")
	checkEqual(t, c.poll(1), "")

	c.stallVerifier()
	c.pollUntilAlarm("critical verifier: Keylime's verifier has stopped polling")
	c.poll(1)
	if shown := c.shown(); !shown.Severe || !strings.Contains(shown.Hint, "systemctl restart keylime_verifier") {
		t.Errorf("shown as %+v", *shown)
	}
	c.checkHostState("auth", "active")

	c.renew(c.ctx, t, c.Spire) // restarts the verifier
	c.waitUntilShown(attestedWithBase, "")
	checkEqual(t, c.poll(1), "")
}
