// SPDX-License-Identifier: Apache-2.0

package polling

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/testnet"
)

const (
	// agentNetwork holds the pull agents' addresses. It exists only inside the test network.
	agentNetwork = "10.11.0.0/16"
	agentPort    = "9002"

	// An agent measures its payload key into bindingPCR. No payload is sent, so any text will do.
	bindingPCR = 16
	payloadKey = "unused"

	imaPCR = 10
)

func agentIP(i int) string { return fmt.Sprintf("10.11.%d.%d", i/250, 1+i%250) }

// startPullAgents serves an agent for each TPM until ctx is done. It does nothing in push mode.
func (f *fleet) startPullAgents(ctx context.Context) error {
	if f.mode != Pull {
		return nil
	}
	if output, err := exec.CommandContext(ctx, "ip", "route", "add", "local", agentNetwork, "dev", "lo").CombinedOutput(); err != nil {
		return fmt.Errorf("route the agents' addresses: %w: %s", err, output)
	}
	// Keylime checks no name in an agent's certificate, so the agents share the verifier's.
	pair, err := f.spire.KeyPair("verifier")
	if err != nil {
		return err
	}
	f.agentCertificate = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pair.Certificate[0]}))
	for i, tpm := range f.tpms {
		agent, err := newPullAgent(tpm)
		if err != nil {
			return err
		}
		f.pullAgents = append(f.pullAgents, agent)
		listener, err := tls.Listen("tcp", net.JoinHostPort(agentIP(i), agentPort), &tls.Config{Certificates: []tls.Certificate{pair}})
		if err != nil {
			return err
		}
		server := &http.Server{Handler: agent, ReadHeaderTimeout: time.Minute}
		go func() { _ = server.Serve(listener) }() // an agent that stops is never attested, which fails the run
		context.AfterFunc(ctx, func() { _ = server.Close() })
	}
	return nil
}

// A pullAgent responds to requests for its version and for quotes.
type pullAgent struct {
	mu     sync.Mutex
	tpm    *attacker.TPM
	imaLog []string // lines

	// stallsLog leaves requests for the whole IMA log unanswered. The verifier needs only the new entries.
	stallsLog       atomic.Bool
	stalledRequests atomic.Int64
}

// newPullAgent returns the agent of a host that has run one program of repository.sh.
func newPullAgent(tpm *attacker.TPM) (*pullAgent, error) {
	a := &pullAgent{tpm: tpm}
	digest := sha256.Sum256([]byte(payloadKey))
	if err := tpm.Extend(tpm2.TPMAlgSHA256, bindingPCR, digest[:]); err != nil {
		return nil, err
	}
	if err := a.measure("boot_aggregate", ""); err != nil {
		return nil, err
	}
	return a, a.measure("/usr/bin/p1-0", "#!p1 1 0")
}

// measure does what IMA does when the host runs a program.
func (a *pullAgent) measure(path, content string) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	line, extension := testnet.IMAEntry(path, sha256.Sum256([]byte(content)))
	a.imaLog = append(a.imaLog, line)
	return a.tpm.Extend(tpm2.TPMAlgSHA256, imaPCR, extension)
}

// ServeHTTP implements [http.Handler].
func (a *pullAgent) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	mask, _ := strconv.ParseUint(query.Get("mask"), 0, 32) // only a request for an integrity quote has these two
	firstEntry, _ := strconv.Atoi(query.Get("ima_ml_entry"))
	wantsLog := mask&(1<<imaPCR) != 0
	if wantsLog && firstEntry == 0 && a.stallsLog.Load() {
		a.stalledRequests.Add(1)
		<-r.Context().Done()
		return
	}
	results := map[string]any{"supported_version": "2.1"}
	if nonce := query.Get("nonce"); nonce != "" {
		var err error
		if results, err = a.evidence(nonce, wantsLog, firstEntry); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
	}
	if query.Get("partial") == "1" {
		delete(results, "pubkey")
	}
	_ = json.NewEncoder(w).Encode(map[string]any{"code": http.StatusOK, "results": results}) // the client notices a failure
}

// evidence returns a quote and, if it is wanted, the IMA log from the given entry on.
func (a *pullAgent) evidence(nonce string, wantsLog bool, firstEntry int) (results map[string]any, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	results = map[string]any{"pubkey": payloadKey, "hash_alg": "sha256", "enc_alg": "ecc", "sign_alg": "ecdsa", "boottime": 1}
	pcrs := []int{bindingPCR}
	if wantsLog {
		pcrs = []int{imaPCR, bindingPCR}
		results["ima_measurement_list"] = strings.Join(a.imaLog[firstEntry:], "")
		results["ima_measurement_list_entry"] = firstEntry
	}
	results["quote"], err = a.quote(nonce, pcrs)
	return results, err
}

// quote returns a quote of up to eight PCRs in Keylime's format.
func (a *pullAgent) quote(nonce string, pcrs []int) (string, error) {
	selection := attest.Selection{Bank: "sha256", PCRs: pcrs}
	attested := a.tpm.Quote([]byte(nonce), selection).Bytes()
	signature, err := a.tpm.AK.Sign(attested)
	if err != nil {
		return "", err
	}
	// The memory layout in which tpm2_quote writes PCRs.
	layout := struct {
		Selections     uint32
		Bank           tpm2.TPMAlgID
		MaskSize       uint8
		Mask           [3]byte
		_              [2 + 15*8]byte
		Lists, Digests uint32
		Values         [8]struct {
			Size  uint16
			Value [64]byte
		}
	}{Selections: 1, Bank: tpm2.TPMAlgSHA256, MaskSize: 3, Mask: selection.Bitmap(), Lists: 1, Digests: uint32(len(pcrs))}
	for i, pcr := range pcrs {
		layout.Values[i].Size = sha256.Size
		copy(layout.Values[i].Value[:], a.tpm.PCR(tpm2.TPMAlgSHA256, pcr))
	}
	values, err := binary.Append(nil, binary.LittleEndian, layout)
	encode := base64.StdEncoding.EncodeToString
	return "r" + encode(attested) + ":" + encode(signature) + ":" + encode(values), err
}
