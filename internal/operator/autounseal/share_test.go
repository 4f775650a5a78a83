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
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

func sharesOf(t *testing.T, texts ...string) (shares Shares) {
	t.Helper()
	for _, text := range texts {
		must.OK(t, shares.Add(text))
	}
	return shares
}

func TestAdd(t *testing.T) {
	one, two := bytes.Repeat([]byte{0xfb}, 33), bytes.Repeat([]byte{2}, 32)
	shares := sharesOf(t, base64.StdEncoding.EncodeToString(one), hex.EncodeToString(two))
	for text, want := range map[string]string{
		hex.EncodeToString(one):                    "entered before",
		hex.EncodeToString(one)[1:]:                "not a key share",
		base64.StdEncoding.EncodeToString(one)[1:]: "not a key share",
		hex.EncodeToString(append(one, 1)):         "not a key share",
		"s.0123456789abcdefghijklmn":               "not a key share",
		"abcd":                                     "not a key share",
	} {
		if err := shares.Add(text); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), text) {
			t.Errorf("%s: %v", text, err)
		}
	}
	if !reflect.DeepEqual(shares.list(), [][]byte{one, two}) {
		t.Errorf("%x", shares.list())
	}
}

func TestSharesDoNotPrint(t *testing.T) {
	shares := sharesOf(t, strings.Repeat("41", 33))
	var shown strings.Builder
	for _, value := range []any{shares, &shares, struct{ hidden Shares }{shares}} {
		fmt.Fprintf(&shown, "%[1]v %+[1]v %#[1]v %[1]x", value)
		slog.New(slog.NewTextHandler(&shown, nil)).Info("", "shares", value)
		must.OK(t, json.NewEncoder(&shown).Encode(value))
	}
	if regexp.MustCompile(`AAAA|41414141|65 65|0x41,|QUFB`).MatchString(shown.String()) {
		t.Error(shown.String())
	}
}

func TestOnlyItsTPMGivesSharesBack(t *testing.T) {
	chip, shares := tpmsim.Start(t), sharesOf(t, strings.Repeat("41", 33), strings.Repeat("42", 33))
	blobs, err := seal(t.Context(), chip.Device(), shares)
	must.OK(t, err)
	must.OK(t, chip.Reboot())
	back, err := unseal(t.Context(), chip.Device(), blobs)
	if err != nil || !reflect.DeepEqual(back.list(), shares.list()) {
		t.Errorf("%x, %v", back.list(), err)
	}
	if left, err := chip.Leaks(); err != nil || len(left) > 0 {
		t.Errorf("left in the TPM: %v, %v", left, err)
	}
	if _, err := unseal(t.Context(), tpmsim.Device(t, 1).Device(), blobs); !errors.Is(err, tpm.ErrStorage) {
		t.Errorf("another TPM: %v", err)
	}
}

// TestSandbox has systemd judge the unit. What is open has its reason there.
func TestSandbox(t *testing.T) {
	said, err := exec.Command("systemd-analyze", "security", "--offline=true", "--no-pager", "--threshold=20", "../../../dist/systemd/"+ownUnit).CombinedOutput()
	if err != nil || !strings.Contains(string(said), "Overall exposure") {
		t.Errorf("%v\n%s", err, said)
	}
}
