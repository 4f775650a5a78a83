// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/wait"
)

// TestSecretFollowsRenamedHost follows the hints that set up the KV mount, store a host's secret,
// and copy the secret when the host is renamed.
func TestSecretFollowsRenamedHost(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.StoreJoinDocument()
	host := f.NewHost("web")
	file := func(name, extra string) string {
		return writeFleetFile(t, fmt.Sprintf("[host.%s]\ntpm = %q\nnginx = \"web.example.test\"\n%s", name, host.ID, extra))
	}
	wantReadable := func(host string, want ...string) {
		t.Helper()
		paths := []string{"kv/data/hosts/web/restic", "kv/data/hosts/www/restic", "kv/data/shared/restic", "kv/data/shared/wifi", "kv/metadata/hosts/"}
		capabilities := f.Capabilities([]string{"omen-host-" + host}, paths)
		if got := slices.DeleteFunc(paths, func(path string) bool { return slices.Equal(capabilities[path], []string{"deny"}) }); !slices.Equal(got, want) {
			t.Errorf("%s may use %q", host, got)
		}
	}
	const restic = "secrets = [\"restic\"]\n"
	web := file("web", restic)
	f.Write("sys/mounts/kv", map[string]any{"type": "kv"})
	runOmen(t, "", "plan", "-f", web).after("breaks the mount's other clients").expectAbsent("enable-versioning")
	runShell(t, "bao kv enable-versioning kv").expect(0)
	runOmen(t, "", "plan", "-f", web).expect(10, "grant permission to read the secret restic")
	f.Delete("sys/mounts/kv")
	runOmen(t, "", "plan", "-f", web).after("there is no KV mount at kv/")
	runShell(t, "bao secrets enable -path=kv kv-v2").expect(0)
	restoreToken := useOperatorToken(t, f)
	applied := runOmen(t, "", "apply", "-y", "-f", web)
	restoreToken()
	applied.expect(0, "the secret restic has no value yet", "omen join-command nginx secret:restic")
	applied.expect(0, "reads it from kv/hosts/web/restic")
	wait.For(t, time.Minute, "kv/ to accept a value", func() bool { return runShell(t, "bao kv put kv/hosts/web/restic KEY=VALUE").code == 0 })
	wantReadable("web", "kv/data/hosts/web/restic", "kv/data/shared/restic")

	www := file("www", restic+"was = \"web\"\n")
	runOmen(t, "", "plan", "-f", www).runHint("bao kv get").expect(0)
	runOmen(t, "", "apply", "-y", "-f", www).expect(0)
	wantReadable("www", "kv/data/hosts/www/restic", "kv/data/shared/restic")
	if got := fmt.Sprint(f.Read("kv/data/hosts/www/restic")["data"]); got != "map[KEY:VALUE]" {
		t.Errorf("the copy is %s", got)
	}
	runOmen(t, "", "import", "-f", "-").expect(0, `secrets = \["restic"\]`)
	runOmen(t, "", "quarantine", "www", "-y").expect(0, "change their values: restic")

	runOmen(t, "", "apply", "-y", "-f", file("www", "")).expect(0, "still has permission to read the secret restic")
	runOmen(t, "", "apply", "-y", "--prune", "-f", file("www", "")).expect(0, "remove the permission to read the secret restic")
	wantReadable("www")
}

// A new value at the host's own path would hide the shared secret from then on.
func TestHintNamesDeletedVersionOfSharedSecret(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.StoreJoinDocument()
	file := writeFleetFile(t, fmt.Sprintf("[host.web]\ntpm = %q\nsecrets = [\"app\"]\n", f.NewHost("web").ID))
	runShell(t, "bao secrets enable -path=kv kv-v2").expect(0)
	wait.For(t, time.Minute, "kv/ to accept a value", func() bool { return runShell(t, "bao kv put kv/shared/app password=good").code == 0 })
	runOmenLine(t, "apply -y -f "+file).expect(0)
	for _, verb := range []string{"delete", "destroy"} {
		runShell(t, "bao kv "+verb+" -versions=$(bao kv put -field=version kv/shared/app password=wrong) kv/shared/app").expect(0)
		got := runOmenLine(t, "plan -f "+file)
		got.expectAbsent("kv/hosts")
		got.after("kv/shared/app was deleted").runHint("bao kv metadata get").expect(0, "Version 1")
		runShell(t, "bao kv rollback -version=1 kv/shared/app").expect(0)
		runShell(t, "bao kv get -field=password kv/shared/app").expect(0, "good")
	}
}
