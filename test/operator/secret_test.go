// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"slices"
	"testing"
)

// An operator follows the hints from a fleet without KV to a renamed host that has its secret.
func TestSecrets(t *testing.T) {
	f := server.New(t)
	f.Ready()
	board := f.Host("web")
	file := func(name, more string) string {
		return fleetFile(t, fmt.Sprintf("[host.%s]\ntpm = %q\nnginx = \"web.example.test\"\n%s", name, board.ID, more))
	}
	reads := func(host string, want ...string) {
		t.Helper()
		paths := []string{"kv/data/hosts/web/restic", "kv/data/hosts/www/restic", "kv/data/shared/restic", "kv/data/shared/wifi", "kv/metadata/hosts/"}
		may := f.Capabilities([]string{"omen-host-" + host}, paths)
		if got := slices.DeleteFunc(paths, func(path string) bool { return slices.Equal(may[path], []string{"deny"}) }); !slices.Equal(got, want) {
			t.Errorf("%s may use %q", host, got)
		}
	}
	const restic = "secrets = [\"restic\"]\n"
	web := file("web", restic)
	f.Write("sys/mounts/kv", map[string]any{"type": "kv"})
	types(t, "", "plan", "-f", web).follow("bao kv enable-versioning").ends(0)
	types(t, "", "plan", "-f", web).ends(10, "may read the secret restic")
	f.Delete("sys/mounts/kv")
	types(t, "", "plan", "-f", web).follow("bao secrets enable").ends(0)
	back := asOperator(t, f)
	applied := types(t, "", "apply", "-y", "-f", web)
	back()
	applied.ends(0, "no value for the secret restic yet", "omen join-line nginx secret:restic")
	applied.follow("bao kv put").ends(0)
	reads("web", "kv/data/hosts/web/restic", "kv/data/shared/restic")

	www := file("www", restic+"was = \"web\"\n")
	types(t, "", "plan", "-f", www).follow("bao kv get").ends(0)
	types(t, "", "apply", "-y", "-f", www).ends(0)
	reads("www", "kv/data/hosts/www/restic", "kv/data/shared/restic")
	if got := fmt.Sprint(f.Read("kv/data/hosts/www/restic")["data"]); got != "map[KEY:VALUE]" {
		t.Errorf("the copy is %s", got)
	}
	types(t, "", "import", "-f", "-").ends(0, `secrets = \["restic"\]`)
	types(t, "", "quarantine", "www", "-y").ends(0, "change their values: restic")

	types(t, "", "apply", "-y", "-f", file("www", "")).ends(0, "may still read the secret restic")
	types(t, "", "apply", "-y", "--prune", "-f", file("www", "")).ends(0, "may no longer read the secret restic")
	reads("www")
}
