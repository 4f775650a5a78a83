// SPDX-License-Identifier: Apache-2.0

package account

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/must"
)

func newTestDatabase(t *testing.T) Database {
	t.Helper()
	root := t.TempDir()
	must.OK(t, os.Mkdir(filepath.Join(root, "etc"), 0o755))
	for name, text := range map[string]string{
		"passwd": "root:x:0:0:root:/root:/bin/sh\nbroken\nkeylime:x:4711:4712:Keylime:/var/lib/keylime:/bin/false\nodd:x:many:0::/:/bin/sh",
		"group":  "root:x:0:\nkeylime:x:4712:\ntss:x:4713:other,keylime\n",
	} {
		must.OK(t, os.WriteFile(filepath.Join(root, "etc", name), []byte(text), 0o644))
	}
	return ForRoot(root)
}

func TestFind(t *testing.T) {
	keylime := Account{Name: "keylime", Home: "/var/lib/keylime", UID: 4711, GID: 4712, Groups: []int{4713}}
	withTSS := keylime
	withTSS.GID = 4713
	for spec, want := range map[string]Account{"keylime": keylime, "4711": keylime, "keylime:tss": withTSS, "keylime:4713": withTSS} {
		got, err := newTestDatabase(t).Find(spec)
		if diff := cmp.Diff(want, got); diff != "" || err != nil {
			t.Errorf("%s: %v\n%s", spec, err, diff)
		}
	}
}

func TestFindRejectsUnknownNames(t *testing.T) {
	for _, db := range []Database{newTestDatabase(t), ForRoot("/")} {
		for _, spec := range []string{"", "no-such-user", "root:no-such-group", "4294967295", "-1"} {
			_, err := db.Find(spec)
			if _, ok := errors.AsType[UnknownError](err); !ok {
				t.Errorf("%q: %v", spec, err)
			}
		}
	}
	if _, err := newTestDatabase(t).Find("odd"); err == nil {
		t.Error("a user with a non-numeric UID was accepted")
	}
}

// A numeric ID does not need an entry in passwd or group.
func TestFindAcceptsIDsWithoutName(t *testing.T) {
	for _, db := range []Database{newTestDatabase(t), ForRoot("/")} {
		for spec, want := range map[string]Account{
			"987654": {Name: "987654", Home: "/", UID: 987654}, "987654:987655": {Name: "987654", Home: "/", UID: 987654, GID: 987655},
		} {
			if got, err := db.Find(spec); !cmp.Equal(got, want) || err != nil {
				t.Errorf("%s: %+v, %v", spec, got, err)
			}
		}
	}
}

func TestLookupOnRunningSystem(t *testing.T) {
	root, err := ForRoot("/").Find("root:root")
	if err != nil || root.UID != 0 || root.GID != 0 || root.Home == "" {
		t.Errorf("%+v, %v", root, err)
	}
	if nameless := ForRoot("/").ByUID(987654, 12); nameless.UID != 987654 || nameless.GID != 12 {
		t.Errorf("%+v", nameless)
	}
}
