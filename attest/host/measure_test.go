// SPDX-License-Identifier: Apache-2.0

package host_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

// loginWithClaim requests a challenge from s and responds to it with the given claim.
func (h *testHost) loginWithClaim(t *testing.T, s *fakeServer, claim host.Claim) (proof *attest.LoginRequest, err error) {
	t.Helper()
	claim.Role = "keylime"
	claim.Audience = audience
	h.withProver(t, func(prover *host.Prover) {
		request, requestErr := prover.Request(t.Context(), claim.Role)
		if requestErr != nil {
			t.Fatal(requestErr)
		}
		proof, err = prover.Login(t.Context(), claim, s.challenge(t, request))
	})
	return proof, err
}

// TestLoginSendsQuotedMeasurements checks that the login contains exactly the PCR values and the
// event log that the quote covers.
func TestLoginSendsQuotedMeasurements(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	all := make([]int, 24)
	for i := range all {
		all[i] = i
	}
	for name, tc := range map[string]struct {
		selection attest.Selection
		log       bool
		wantReads int
	}{
		"eight PCRs":   {attest.Selection{Bank: "sha256", PCRs: []int{0, 1, 2, 3, 4, 5, 6, 7}}, true, 1},
		"all PCRs":     {attest.Selection{Bank: "sha256", PCRs: all}, true, 3},
		"no event log": {attest.Selection{Bank: "sha256", PCRs: []int{0, 7, 23}}, false, 1},
	} {
		for _, kind := range []attest.Kind{attest.KindActivate, attest.KindKnown} {
			t.Run(name+" "+string(kind), func(t *testing.T) {
				h := newTestHost(t, tpmsim.Start(t))
				h.renew(t, kind) // a first login creates the TPM record
				if !tc.log {
					h.config.EventLog = host.NoEventLog
				}
				s := newFakeServer(kind)
				s.selection = tc.selection
				proof, err := h.loginWithClaim(t, s, host.Claim{Measurements: true})
				if err != nil {
					t.Fatal(err)
				}
				s.verifyQuote(t, h.sim, proof)
				checkMeasurements(t, h, s, proof)
				if counts := h.commands.Counts(); counts["PCR_Read"] != tc.wantReads || counts["Quote"] != 1 {
					t.Errorf("sent %v", counts)
				}
			})
		}
	}
}

func checkMeasurements(t *testing.T, h *testHost, s *fakeServer, proof *attest.LoginRequest) {
	t.Helper()
	if len(proof.PCRs) != len(s.selection.PCRs) {
		t.Fatalf("%d values for %d PCRs", len(proof.PCRs), len(s.selection.PCRs))
	}
	for i, pcr := range s.selection.PCRs {
		want, err := h.sim.PCR(pcr, s.selection.Algorithm())
		if err != nil || !bytes.Equal(proof.PCRs[i], want) {
			t.Errorf("PCR %d is %x, want %x (%v)", pcr, proof.PCRs[i], want, err)
		}
	}
	if h.config.EventLog == host.NoEventLog {
		if proof.EventLog != nil {
			t.Errorf("an event log of %d bytes", len(proof.EventLog))
		}
		return
	}
	if hash := sha256.Sum256(proof.EventLog); !bytes.Equal(hash[:], proof.EventLogHash) {
		t.Error("the log that is sent is not the one that is quoted")
	}
}

// A TPM may lack the role's PCR bank, or not support its hash algorithm at all. The host then
// quotes no PCRs, but can still identify itself.
func TestMissingPCRBankYieldsEmptyQuote(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	// withoutSHA384 simulates a TPM that rejects SHA-384 with TPM_RC_HASH.
	withoutSHA384 := func(sim *tpmsim.TPM) string {
		return sim.Interpose(t, func(command []byte) []byte {
			if bytes.HasSuffix(command[:len(command)-3], []byte{0, 0, 0, 1, 0, 0x0c, 3}) {
				return tpmsim.Refusal(0x1c3)
			}
			return nil
		})
	}
	for bank, device := range map[string]func(*tpmsim.TPM) string{"sha256": (*tpmsim.TPM).Device, "sha384": withoutSHA384} {
		t.Run(bank, func(t *testing.T) {
			h := newTestHost(t, tpmsim.Start(t))
			if err := h.sim.Allocate(tpm2.TPMAlgSHA1); err != nil {
				t.Fatal(err)
			}
			h.config.Device = device(h.sim)
			s := newFakeServer(attest.KindKnown)
			s.selection.Bank = bank
			proof, err := h.loginWithClaim(t, s, host.Claim{})
			if err != nil {
				t.Fatal(err)
			}
			var bankErr *host.NoBankError
			if cause := host.CheckQuoteHasPCRs(proof, s.selection); !errors.As(cause, &bankErr) || bankErr.Bank != bank {
				t.Errorf("over PCRs: %v", cause)
			}
			h.withProver(t, func(p *host.Prover) {
				if identity, err := p.Identity(t.Context(), s.selection); err != nil || identity.TPMID == "" || identity.PCRs != nil || identity.PCRDigest != nil {
					t.Errorf("%+v, %v", identity, err)
				}
			})
		})
	}
}

func TestLoginOmitsMeasurementsByDefault(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	if proof := h.renew(t, attest.KindKnown); proof.PCRs != nil || proof.EventLog != nil {
		t.Errorf("%d values and a log of %d bytes", len(proof.PCRs), len(proof.EventLog))
	}
}

// startPCRExtendingProxy starts a proxy for sim and returns its device name. The proxy extends PCR
// 14 just before each TPM2_Quote, up to extendsLeft times.
func startPCRExtendingProxy(t *testing.T, sim *tpmsim.TPM, extendsLeft int) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "omen")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	listener, err := net.Listen("unix", filepath.Join(dir, "tpm"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			connection, err := listener.Accept()
			if err != nil {
				return
			}
			forwardCommands(connection, sim, &extendsLeft)
		}
	}()
	return "unix:" + listener.Addr().String()
}

// forwardCommands forwards commands to sim until the connection is closed. While *extendsLeft is
// positive, it extends PCR 14 before each TPM2_Quote.
func forwardCommands(connection net.Conn, sim *tpmsim.TPM, extendsLeft *int) {
	defer connection.Close()
	buffer := make([]byte, 4096)
	for {
		if _, err := io.ReadFull(connection, buffer[:10]); err != nil {
			return
		}
		size := int(buffer[4])<<8 | int(buffer[5])
		if _, err := io.ReadFull(connection, buffer[10:size]); err != nil {
			return
		}
		if code := tpm2.TPMCC(buffer[8])<<8 | tpm2.TPMCC(buffer[9]); code == tpm2.TPMCCQuote && *extendsLeft > 0 {
			*extendsLeft--
			if err := sim.Extend(14, tpm2.TPMAlgSHA256, bytes.Repeat([]byte{byte(*extendsLeft)}, 32)); err != nil {
				return
			}
		}
		response, err := sim.Send(buffer[:size])
		if err != nil {
			return
		}
		if _, err := connection.Write(response); err != nil {
			return
		}
	}
}

// TestQuoteIsRetriedIfPCRChanges extends a PCR between TPM2_PCR_Read and TPM2_Quote. Login must
// either send values that match the quote, or fail.
func TestQuoteIsRetriedIfPCRChanges(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for extendsLeft, quotes := range map[int]int{1: 2, 4: 5} {
		h := newTestHost(t, tpmsim.Start(t))
		h.config.Device = startPCRExtendingProxy(t, h.sim, extendsLeft)
		s := newFakeServer(attest.KindKnown)
		proof, err := h.loginWithClaim(t, s, host.Claim{Measurements: true})
		if err != nil {
			t.Fatal(err)
		}
		s.verifyQuote(t, h.sim, proof)
		checkMeasurements(t, h, s, proof)
		if got := h.commands.Counts()["Quote"]; got != quotes {
			t.Errorf("%d quotes for %d moves", got, extendsLeft)
		}
	}
	h := newTestHost(t, tpmsim.Start(t))
	h.renew(t, attest.KindKnown)
	h.config.Device = startPCRExtendingProxy(t, h.sim, 1000)
	if _, err := h.loginWithClaim(t, newFakeServer(attest.KindKnown), host.Claim{Measurements: true}); !errors.Is(err, host.ErrPCRChanged) {
		t.Errorf("error is %v", err)
	}
	if counts := h.commands.Counts(); counts["Quote"] != 5 || counts["NV_Read"] != 0 {
		t.Errorf("sent %v", counts)
	}
}

// On a slow TPM, IMA can extend PCR 10 between any two commands. The ten PCRs of a signed boot
// policy need two reads.
func TestLoginSucceedsWhileIMAExtendsPCR10(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.config.Device = h.sim.Interpose(t, func([]byte) []byte {
		if err := h.sim.Extend(10, tpm2.TPMAlgSHA256, make([]byte, 32)); err != nil {
			t.Error(err)
		}
		return nil
	})
	s := newFakeServer(attest.KindKnown)
	s.selection.PCRs = []int{0, 1, 2, 3, 4, 5, 6, 7, 8, 12}
	proof, err := h.loginWithClaim(t, s, host.Claim{Measurements: true})
	if err != nil {
		t.Fatal(err)
	}
	s.verifyQuote(t, h.sim, proof)
	checkMeasurements(t, h, s, proof)
	if counts := h.commands.Counts(); counts["PCR_Read"] != 2 || counts["Quote"] != 1 {
		t.Errorf("sent %v", counts)
	}
}

// TestTicketIsFetchedJustBeforeQuote checks that Login fetches the ticket after every other step
// that can fail, except the quote. It also checks that the login contains the ticket, and that the
// quote is bound to it.
func TestTicketIsFetchedJustBeforeQuote(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for _, measurements := range []bool{false, true} {
		h := newTestHost(t, tpmsim.Start(t))
		s := newFakeServer(attest.KindActivate)
		ticket := attest.Ticket(bytes.Repeat([]byte{0x71}, attest.TicketSize))
		calls := 0
		proof, err := h.loginWithClaim(t, s, host.Claim{Measurements: measurements, WantedName: "spire",
			Ticket: func(context.Context) (attest.Ticket, error) {
				calls++
				counts := h.commands.Counts()
				if counts["ActivateCredential"] != 1 || counts["Quote"] != 0 {
					t.Errorf("asked for after %v", counts)
				}
				return ticket, nil
			}})
		if err != nil {
			t.Fatal(err)
		}
		if calls != 1 || !bytes.Equal(proof.Ticket, ticket) || proof.WantedName != "spire" {
			t.Errorf("asked %d times: %+v", calls, proof)
		}
		s.verifyQuote(t, h.sim, proof)
	}
}

// A login cannot succeed without the event log, so it must not fetch the ticket.
func TestMissingEventLogSkipsTicketFetch(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.config.EventLog = "/nonexistent"
	_, err := h.loginWithClaim(t, newFakeServer(attest.KindActivate), host.Claim{Ticket: func(context.Context) (attest.Ticket, error) {
		t.Error("opened")
		return nil, nil
	}})
	if !errors.Is(err, host.ErrEventLog) {
		t.Errorf("error is %v", err)
	}
}

// A failure to fetch the ticket is unrelated to the TPM's keys, so it must not cause any TPM
// command.
func TestTicketErrorDoesNotRefreshKeys(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.renew(t, attest.KindKnown)
	cause := errors.New("no answer")
	_, err := h.loginWithClaim(t, newFakeServer(attest.KindKnown), host.Claim{Ticket: func(context.Context) (attest.Ticket, error) { return nil, cause }})
	if !errors.Is(err, cause) || h.commands.Total() != 0 {
		t.Errorf("%v after %v", err, h.commands.Counts())
	}
	s := newFakeServer(attest.KindKnown)
	proof, err := h.loginWithClaim(t, s, host.Claim{Ticket: func(context.Context) (attest.Ticket, error) { return nil, nil }})
	if err != nil || proof.Ticket != nil {
		t.Fatalf("without one: %v", err)
	}
	s.verifyQuote(t, h.sim, proof)
	_, err = h.loginWithClaim(t, s, host.Claim{Ticket: func(context.Context) (attest.Ticket, error) { return attest.Ticket("short"), nil }})
	if err == nil || strings.Contains(err.Error(), "short") {
		t.Errorf("a short ticket: %v", err)
	}
}
