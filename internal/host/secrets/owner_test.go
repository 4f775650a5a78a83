// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
)

func TestUnitUserOwnsFilesOnlyIfItOpensThem(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	const nobody, previous = 65534, 4711
	systemd := systemdtest.Start(t)
	f := changes{useUnit}.newFixture(t)
	f.Root = "/"
	writeFile(t, f.file("psk"), "old")
	must.OK(t, os.Chown(f.file("psk"), previous, previous))
	credentials := []struct{ Name, Source string }{{"psk", f.file("psk")}}
	for name, tc := range map[string]struct {
		unit systemdtest.Properties
		want int
	}{
		"user":              {systemdtest.Properties{"User": "nobody"}, nobody},
		"dynamic user":      {systemdtest.Properties{"User": "nobody", "DynamicUser": true}, 0},
		"credential":        {systemdtest.Properties{"User": "nobody", "LoadCredential": credentials}, 0},
		"root with a group": {systemdtest.Properties{"Group": "nogroup"}, 0},
		"missing unit":      {systemdtest.Properties{"LoadState": "not-found"}, previous},
	} {
		systemd.SetUnit(f.secret.Service.Unit, tc.unit)
		if got := f.defaultOwner(t.Context(), f.secret); got.UID != tc.want || got.GID != tc.want {
			t.Errorf("%s: the owner is %d:%d, want %d", name, got.UID, got.GID, tc.want)
		}
	}
	f.secret.Service.Unit = ""
	if got := f.defaultOwner(t.Context(), f.secret); got.UID != 0 {
		t.Errorf("without a unit, the owner is %d", got.UID)
	}
}
