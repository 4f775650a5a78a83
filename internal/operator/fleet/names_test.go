// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"strings"
	"testing"
)

func TestInvalidNameSaysWhatToDelete(t *testing.T) {
	for name, want := range map[string]string{
		"shop.test.": "delete the final dot", "*.shop.test.": "delete the final dot", ".shop.test": "delete the extra dot", "shop..test": "delete the extra dot",
		"https://shop.test/": `delete "https://" at its start`, "root@shop.test": `delete "root@" at its start`, "DNS:shop.test": `delete "dns:" at its start`,
		"shop.test:443": `delete ":443" at its end`, "shop.test:443/a": `delete ":443/a" at its end`, "shop.test/": `delete "/" at its end`,
		"shop.test ": "white space", "\tshop.test": "white space", "a.test, b.test": "several names", "shop.test;": `the character ";"`, "[::1]": `the character "["`,
		"-a.test": "start or end", "10.0.0.256": "no IP address", strings.Repeat("a", 64) + ".test": "63 characters", "": "1 to 253",
	} {
		if _, problem := NormalizeCertificateName(name); !strings.Contains(problem, want) {
			t.Errorf("%q %s", name, problem)
		}
	}
}
