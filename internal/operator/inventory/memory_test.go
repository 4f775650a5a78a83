// SPDX-License-Identifier: Apache-2.0

package inventory

import (
	"encoding/json"
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// listWithOwnKeys returns a list in which each host has ten keys that no other host has.
func listWithOwnKeys(t *testing.T, hosts int, key func(number int) string) []byte {
	t.Helper()
	objects := make([]hostObject, hosts)
	for i := range objects {
		objects[i] = hostObject{"host": fmt.Sprintf("h%d.example.test", i), "profile": "nginx"}
		for k := range 10 {
			objects[i][key(i*10+k)] = true
		}
	}
	text, err := json.Marshal(objects)
	must.OK(t, err)
	return text
}

func ansibleFact(number int) string { return fmt.Sprintf("ansible_veth%07x", number) }

// spellingOfNginx returns a different key for each number. All of them name the same column.
func spellingOfNginx(number int) string {
	return "nginx" + strings.NewReplacer("0", "-", "1", "_").Replace(strconv.FormatInt(int64(number), 2))
}

func TestListAllocatesLinearlyForHostsWithOwnKeys(t *testing.T) {
	for name, key := range map[string]func(int) string{"ignored keys": ansibleFact, "recognized keys": spellingOfNginx} {
		bytesPerHost := func(hosts int) uint64 {
			text := listWithOwnKeys(t, hosts, key)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			_, problem := readSheet(text)
			runtime.ReadMemStats(&after)
			if problem != nil {
				t.Fatal(problem)
			}
			return (after.TotalAlloc - before.TotalAlloc) / uint64(hosts)
		}
		if small, large := bytesPerHost(50), bytesPerHost(500); large > 2*small {
			t.Errorf("%s: %d bytes per host for 50 hosts, but %d for 500", name, small, large)
		}
	}
}

func TestListNamesOnlyTheFirstIgnoredKeys(t *testing.T) {
	inv, err := FromList("f", listWithOwnKeys(t, 12, ansibleFact), Defaults{})
	must.OK(t, err)
	note := strings.Join(inv.Warnings, "\n")
	if len(inv.Hosts) != 12 || !strings.HasPrefix(note, "ignored columns: ansible_veth0000000, ") || !strings.HasSuffix(note, "ansible_veth0000063 and 20 more") {
		t.Errorf("%d hosts, %s", len(inv.Hosts), note)
	}
}

func TestSheetKeepsNoEmptyRows(t *testing.T) {
	empty := strings.Repeat(",,\r\n\"\",-, \r\n\r\n", 100)
	s, problem := readSheet([]byte("host,address,notes\r\n" + empty + "web1,,\r\n\"web2\r\n" + strings.Repeat(",,\r\n", 100)))
	if problem != nil {
		t.Fatal(problem)
	}
	if len(s.rows) != 2 || s.rows[0].line != 302 || !s.rows[1].malformed {
		t.Errorf("got %d rows, starting with %+v", len(s.rows), s.rows[0])
	}
}
