// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	gocmp "github.com/google/go-cmp/cmp"
	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/tpmsim"
)

// selfTestLine matches a complete result, so that it has no room for an identifier.
var selfTestLine = regexp.MustCompile(`^IBM [0-9.]+ \((rsa2048|p256|p384) EK(, no EK certificate)?(, no sha256 PCRs)?\): ` +
	`identity [0-9.]+s, sign [0-9.]+s, login [0-9.]+s, seal [0-9.]+s, unseal [0-9.]+s$`)

// selfTest runs the check tpm-operations, and returns its only result.
func (d Doctor) selfTest(ctx context.Context, t *testing.T) Result {
	t.Helper()
	d.Only = []string{operationsCheck}
	results := must.Get(d.Examine(ctx))(t)
	if len(results) != 1 || strings.Contains(results[0].Message, "\n") {
		t.Fatalf("want one line, got %+v", results)
	}
	return results[0]
}

func wantSelfTestPassed(t *testing.T, r Result, detail string) {
	t.Helper()
	if r.Status != OK || r.Subject != "" || !selfTestLine.MatchString(r.Message) || !strings.Contains(r.Message, detail) {
		t.Errorf("want a pass with %q, got %+v", detail, r)
	}
}

func tpmCommandCode(command []byte) tpm2.TPMCC {
	return tpm2.TPMCC(binary.BigEndian.Uint32(command[6:]))
}

func testSelfTestNamesFailedStep(t *testing.T) {
	h := newHostWithTPM(t)
	h.wantOK(operationsCheck)
	for code, step := range map[tpm2.TPMCC]string{
		tpm2.TPMCCGetCapability: "open", tpm2.TPMCCCreatePrimary: "identity", tpm2.TPMCCSign: "sign", tpm2.TPMCCActivateCredential: "login",
		tpm2.TPMCCQuote: "login", tpm2.TPMCCCreate: "seal", tpm2.TPMCCPolicyOR: "unseal", tpm2.TPMCCUnseal: "unseal",
	} {
		h.tpm["device"] = quoted(h.sim.Interpose(t, func(command []byte) []byte {
			if tpmCommandCode(command) == code {
				return tpmsim.Refusal(uint32(tpm2.TPMRCDisabled))
			}
			return nil
		}))
		h.wantResult(operationsCheck, Problem, fmt.Sprintf("the step %q failed", step))
	}

	// TPM2_HierarchyControl, with the platform's empty password, disables the owner hierarchy.
	h.tpm["device"] = quoted(h.sim.Device())
	response := must.Get(h.sim.Send([]byte{0x80, 2, 0, 0, 0, 32, 0, 0, 1, 0x21, 0x40, 0, 0, 0x0c, 0, 0, 0, 9, 0x40, 0, 0, 9, 0, 0, 0, 0, 0, 0x40, 0, 0, 1, 0}))(t)
	if code := binary.BigEndian.Uint32(response[6:]); code != 0 {
		t.Fatalf("TPM2_HierarchyControl: 0x%x", code)
	}
	h.wantResult(operationsCheck, Problem, `the step "sign" failed`)
	h.wantResult(operationsCheck, Problem, "the owner hierarchy is disabled")
}

func TestSelfTestOnEveryModel(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for _, model := range tpmsim.Models(t) {
		t.Run(model.Name, func(t *testing.T) {
			t.Parallel()
			h := newHostWithoutTPM(t)
			var rsaKeys, total atomic.Int64
			h.tpm["device"] = quoted(tpmsim.StartModel(t, model, func(d time.Duration) {
				total.Add(int64(d))
				if d > 0 && d == model.RSAKey {
					rsaKeys.Add(1)
				}
			}))
			if model.EndorsementAuth {
				h.writeFile("endorsement", tpmsim.HierarchyAuth, 0o600)
				h.tpm["endorsement_auth_file"] = quoted(h.path("endorsement"))
			}
			r := h.newDoctor().selfTest(t.Context(), t)
			switch {
			case slices.Contains(model.Lacks, "P-256"):
				if r.Status != Problem || !strings.Contains(r.Message, `the step "identity" failed`) || !strings.Contains(r.Message, "elliptic curve") {
					t.Errorf("%+v", r)
				}
			case model.Banks != nil && !slices.Contains(model.Banks, tpm2.TPMAlgSHA256):
				wantSelfTestPassed(t, r, "(rsa2048 EK, no sha256 PCRs)")
			default:
				wantSelfTestPassed(t, r, "(rsa2048 EK)")
			}
			if rsaKeys.Load() > 1 || time.Duration(total.Load()) > checkTimeout/2 {
				t.Errorf("the real TPM would create %d RSA keys, and take %s", rsaKeys.Load(), time.Duration(total.Load()))
			}
		})
	}
}

func TestSelfTestSelectsEKWithoutServerSettings(t *testing.T) {
	h := newHostWithTPM(t)
	var log bytes.Buffer
	d := h.newDoctor()
	d.Log = slog.New(slog.NewTextHandler(&log, nil))
	h.writeFile("agent.toml", "[tpm]\nevent_log = \"none\"\ndevice = "+h.tpm["device"], 0o644)
	must.OK(t, h.sim.UndefineNV(0x1c00002))
	wantSelfTestPassed(t, d.selfTest(t.Context(), t), "(p384 EK)")
	must.OK(t, h.sim.UndefineNV(0x1c00016))
	wantSelfTestPassed(t, d.selfTest(t.Context(), t), "(rsa2048 EK, no EK certificate)")
	if !strings.Contains(log.String(), "waiting for the TPM to find or create its endorsement key, which can take two minutes") {
		t.Error(log.String())
	}
}

func TestSelfTestUsesDefaultsWithoutConfiguration(t *testing.T) {
	h := newHostWithoutTPM(t)
	env := Doctor{ConfigPath: h.path("absent.toml"), Root: h.root}.newCheckEnv()
	defer env.close()
	if env.device() != tpm.DefaultDevice || env.config.Seal.Bank != "sha256" || !env.agent.TPM().EventLogOptional {
		t.Errorf("device %q, bank %q", env.device(), env.config.Seal.Bank)
	}
}

// tpmState returns the TPM's handles, NV indices, PCRs and lockout counter, as tpm2-tools shows them.
func (h *testHost) tpmState() string {
	h.t.Helper()
	command := exec.Command("sh", "-ec", `for c in transient persistent loaded-session saved-session nv-index; do echo $c; tpm2_getcap handles-$c; done
		for h in $(tpm2_getcap handles-persistent | tr -d -); do tpm2_readpublic -c $h; done
		tpm2_nvreadpublic; tpm2_nvread 0x1500016 | od; tpm2_pcrread; tpm2_getcap properties-variable`)
	command.Env = append(os.Environ(), "TPM2TOOLS_TCTI=swtpm:path="+h.sim.Socket())
	output, err := command.CombinedOutput()
	if err != nil {
		h.t.Fatalf("%v: %s", err, output)
	}
	return string(output)
}

// The TPM holds a disk key, as systemd-cryptenroll seals it. The test interrupts the self-test at
// each of its commands in turn, and finally lets it finish.
func TestSelfTestChangesNothing(t *testing.T) {
	testenv.Require(t, testenv.Program("tpm2_getcap"))
	h := newHostWithTPM(t)
	must.Get(h.sim.Persist(tpm2.TPMRHOwner, tpm.SRKHandle, tpm.SRKTemplate()))(t)
	must.OK(t, h.sim.DefineNV(0x1500016, tpm2.TPMANV{OwnerRead: true, AuthRead: true}, []byte("another program's data")))
	policy := tpm.SealPolicy{Bank: tpm2.TPMAlgSHA256, PCRs: []int{7}, States: [][][]byte{{must.Get(h.sim.PCR(7, tpm2.TPMAlgSHA256))(t)}}}
	withStorage := func(use func(*tpm.Storage)) {
		device := must.Get(tpm.Open(t.Context(), tpm.Config{Device: h.sim.Device()}))(t)
		defer device.Close()
		use(must.Get(device.Storage(t.Context(), nil))(t))
	}
	var diskKey tpm.Blob
	withStorage(func(s *tpm.Storage) { diskKey = must.Get(s.Seal(t.Context(), []byte("disk key"), policy))(t) })

	var commandsLeft atomic.Int64
	var interrupt atomic.Pointer[context.CancelFunc]
	h.tpm["device"] = quoted(h.sim.Interpose(t, func([]byte) []byte {
		if commandsLeft.Add(-1) == 0 {
			(*interrupt.Load())()
		}
		return nil
	}))
	d := h.newDoctor()
	files, state := h.snapshotFiles(), h.tpmState()
	for n := int64(1); commandsLeft.Load() <= 0; n++ {
		ctx, cancel := context.WithCancel(t.Context())
		interrupt.Store(&cancel)
		commandsLeft.Store(n)
		r := d.selfTest(ctx, t)
		cancel()
		if leaks := must.Get(h.sim.Leaks())(t); len(leaks) > 0 {
			t.Fatalf("an interruption at command %d left %x: %+v", n, leaks, r)
		}
		if commandsLeft.Load() > 0 {
			wantSelfTestPassed(t, r, "(rsa2048 EK)")
		}
	}
	if diff := gocmp.Diff(state, h.tpmState()); diff != "" {
		t.Error(diff)
	}
	if diff := gocmp.Diff(files, h.snapshotFiles()); diff != "" {
		t.Error(diff)
	}
	withStorage(func(s *tpm.Storage) {
		if key := must.Get(s.Unseal(t.Context(), diskKey, policy))(t); string(key) != "disk key" {
			t.Errorf("the disk key is %q", key)
		}
	})
}

// A host that has joined has a persistent AK, and records in its state directory.
func TestSelfTestOnHostThatHasJoined(t *testing.T) {
	h := newHostWithTPM(t)
	d := h.newDoctor()
	config := d.newCheckEnv().agent.TPM()
	config.LookOnly = false
	prover := must.Get(host.Open(t.Context(), config))(t)
	must.Get(prover.Storage(t.Context()))(t)
	must.OK(t, prover.ConfirmLogin())
	must.OK(t, prover.Close())
	files := h.snapshotFiles()
	wantSelfTestPassed(t, d.selfTest(t.Context(), t), "(rsa2048 EK)")
	must.Get(tpm2.ReadPublic{ObjectHandle: attest.AKHandle}.Execute(h.sim))(t)
	if diff := gocmp.Diff(files, h.snapshotFiles()); diff != "" {
		t.Error(diff)
	}
}

// Real firmware rejects parameters with the same codes that a cleared TPM returns for an old key.
func TestSelfTestNeverClaimsThatKeysAreLost(t *testing.T) {
	h := newHostWithTPM(t)
	d := h.newDoctor()
	// Like omen-agent, this function has hints of its own for errors that carry none.
	d.Hint = func(err error) string {
		isAboutStoredKeys := errors.Is(err, host.ErrStorage) || errors.Is(err, host.ErrState) || errors.Is(err, host.ErrAuth) || errors.Is(err, host.ErrNoRecord)
		if isAboutStoredKeys && errhint.Of(err) == "" {
			return "the TPM was cleared"
		}
		return errhint.Of(err)
	}
	frightening := regexp.MustCompile(`cleared|lost|another storage root|different boot`)
	for _, command := range []tpm2.TPMCC{
		tpm2.TPMCCCreatePrimary, tpm2.TPMCCStartAuthSession, tpm2.TPMCCCreate, tpm2.TPMCCLoad, tpm2.TPMCCSign,
		tpm2.TPMCCCertify, tpm2.TPMCCPolicyPCR, tpm2.TPMCCPolicyOR, tpm2.TPMCCUnseal,
	} {
		for _, code := range []tpm2.TPMRC{tpm2.TPMRCValue, tpm2.TPMRCPolicyFail, tpm2.TPMRCBadAuth} {
			h.tpm["device"] = quoted(h.sim.Interpose(t, func(request []byte) []byte {
				if tpmCommandCode(request) == command {
					return tpmsim.Refusal(uint32(code))
				}
				return nil
			}))
			d.ConfigPath = h.newDoctor().ConfigPath
			if r := d.selfTest(t.Context(), t); r.Status != Problem || frightening.MatchString(r.Message+r.Hint) {
				t.Errorf("command 0x%x, code 0x%x: %+v", uint32(command), uint32(code), r)
			}
		}
	}
}

func TestSelfTestRejectsInvalidTPMTable(t *testing.T) {
	h := newHostWithTPM(t)
	h.writeFile("password", "only-a-test", 0o644)
	h.tpm["endorsement_auth_file"] = quoted(h.path("password"))
	h.wantResult(operationsCheck, Problem, "endorsement_auth_file")
}
