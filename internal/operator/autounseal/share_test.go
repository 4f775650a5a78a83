// SPDX-License-Identifier: Apache-2.0

package autounseal

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os/exec"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

func parseShares(t *testing.T, texts ...string) (shares Shares) {
	t.Helper()
	for _, text := range texts {
		must.OK(t, shares.Add(text))
	}
	return shares
}

func TestSharesAddRejectsBadInput(t *testing.T) {
	firstShare := bytes.Repeat([]byte{0xfb}, 33)
	secondShare := bytes.Repeat([]byte{2}, 32)
	shares := parseShares(t, base64.StdEncoding.EncodeToString(firstShare), hex.EncodeToString(secondShare))
	for text, want := range map[string]string{
		hex.EncodeToString(firstShare):                    "already entered",
		hex.EncodeToString(firstShare)[1:]:                "not a key share",
		base64.StdEncoding.EncodeToString(firstShare)[1:]: "not a key share",
		hex.EncodeToString(append(firstShare, 1)):         "not a key share",
		"s.0123456789abcdefghijklmn":                      "not a key share",
		"abcd":                                            "not a key share",
	} {
		if err := shares.Add(text); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), text) {
			t.Errorf("%s: %v", text, err)
		}
	}
	if !reflect.DeepEqual(shares.list(), [][]byte{firstShare, secondShare}) {
		t.Errorf("%x", shares.list())
	}
}

func TestSharesAreRedacted(t *testing.T) {
	shares := parseShares(t, strings.Repeat("41", 33))
	var output strings.Builder
	for _, value := range []any{shares, &shares, struct{ hidden Shares }{shares}} {
		fmt.Fprintf(&output, "%[1]v %+[1]v %#[1]v %[1]x", value)
		slog.New(slog.NewTextHandler(&output, nil)).Info("", "shares", value)
		must.OK(t, json.NewEncoder(&output).Encode(value))
	}
	if regexp.MustCompile(`AAAA|41414141|65 65|0x41,|QUFB`).MatchString(output.String()) {
		t.Error(output.String())
	}
}

func TestUnsealSharesRequiresSameTPM(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	shares := parseShares(t, strings.Repeat("41", 33), strings.Repeat("42", 33))
	blobs, err := sealShares(t.Context(), sim.Device(), shares)
	must.OK(t, err)
	must.OK(t, sim.Reboot())
	unsealed, err := unsealShares(t.Context(), sim.Device(), blobs)
	if err != nil || !reflect.DeepEqual(unsealed.list(), shares.list()) {
		t.Errorf("%x, %v", unsealed.list(), err)
	}
	if leaked, err := sim.Leaks(); err != nil || len(leaked) > 0 {
		t.Errorf("left in the TPM: %v, %v", leaked, err)
	}
	if _, err := unsealShares(t.Context(), tpmsim.Device(t, 1).Device(), blobs); !errors.Is(err, tpm.ErrWrongSRK) {
		t.Errorf("another TPM: %v", err)
	}
}

// TestUnitSandboxExposureScore checks the unit's sandbox with "systemd-analyze security". The unit
// file explains each remaining exposure.
func TestUnitSandboxExposureScore(t *testing.T) {
	testenv.Require(t, testenv.Program("systemd-analyze"))
	output, err := exec.Command("systemd-analyze", "security", "--offline=true", "--no-pager", "--threshold=20", "../../../dist/systemd/"+autoUnsealUnit).CombinedOutput()
	if err != nil || !strings.Contains(string(output), "Overall exposure") {
		t.Errorf("%v\n%s", err, output)
	}
}
