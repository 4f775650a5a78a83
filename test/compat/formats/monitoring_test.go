// SPDX-License-Identifier: Apache-2.0

package formats

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/golden"
	"funlab.casa/omen/internal/testutil/must"
)

// TestGoldenMonitoring records the names that dashboards, alert routes and log filters depend on. It reads them
// from the reference page, which test/doclint compares with the code.
func TestGoldenMonitoring(t *testing.T) {
	page := string(must.Get(os.ReadFile("../../../docs/reference/metrics.md"))(t))
	page = strings.ReplaceAll(page, "`", "")
	var names strings.Builder
	for _, kind := range []struct{ name, pattern string }{
		{"metric", `^\| (omen_\w+) \| (\w+) \| ([^|]*)\|`},
		{"alert", `^### (Omen\w+)$`},
		{"event", `^\| ([a-z-]+) \|.*\| ([0-9a-f]{32}) \|$`},
		{"field", `^\| (OMEN_[A-Z]+) \|`},
	} {
		for _, match := range regexp.MustCompile("(?m)"+kind.pattern).FindAllStringSubmatch(page, -1) {
			names.WriteString(strings.TrimSpace(kind.name+" "+strings.Join(match[1:], " ")) + "\n")
		}
	}
	golden.Check(t, "monitoring.golden", names.String(), *update)
}
