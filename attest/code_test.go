// SPDX-License-Identifier: Apache-2.0

package attest

import (
	"strings"
	"testing"
)

func TestCodeRoundTrip(t *testing.T) {
	id := TPMID("sha256-1b1d66dd576fb066f05f" + strings.Repeat("0", 44))
	const formatted = "1b1d-66dd-576f-b066-f05f"
	if got := id.Code().String(); got != formatted {
		t.Errorf("code %q", got)
	}
	for _, input := range []string{formatted, "1b1d66dd576fb066f05f", " 1B1D 66DD 576F B066 F05F\t", "1B1D-66dd-576f-b066-f05f"} {
		if got, err := ParseCode(input); err != nil || got != id.Code() {
			t.Errorf("ParseCode(%q) = %q, %v", input, got, err)
		}
	}
	for _, input := range []string{"", "1b1d", formatted + "0", "1b1d-66dd-576f-b066-f05g", string(id), strings.Repeat("-", 1000)} {
		if got, err := ParseCode(input); err == nil {
			t.Errorf("ParseCode(%.40q) = %q", input, got)
		}
	}
}
