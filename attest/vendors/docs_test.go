// SPDX-License-Identifier: Apache-2.0

package vendors_test

import (
	"strings"
	"testing"
)

// TestDocsListEveryVendor checks that docs/tpms.md names each vendor in the table
// row of its class.
func TestDocsListEveryVendor(t *testing.T) {
	doc := readFile(t, "../../docs/tpms.md")
	for _, c := range listCertificates(t) {
		_, row, _ := strings.Cut(doc, "\n| `"+string(c.Class)+"` |")
		row, _, _ = strings.Cut(row, "\n")
		if !strings.Contains(row, c.Vendor) {
			t.Errorf("the row of class %s does not name %s: %s", c.Class, c.Vendor, row)
		}
	}
}
