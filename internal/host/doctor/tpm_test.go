// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/binary"
	"math/big"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

var tpmCheckTests = map[string]func(*testing.T){
	"tpm-device": func(t *testing.T) {
		h := newHostWithTPM(t)
		h.wantOK("tpm-device")
		h.tpm["device"] = quoted("unix:" + h.path("none"))
		h.wantResult("tpm-device", Problem, "no TPM found")
		h.tpm["device"] = quoted(h.sim.Device())
		must.OK(t, h.sim.Freeze())
		d := h.newDoctor()
		d.Only = []string{"tpm-device"}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		results, err := d.Examine(ctx)
		must.OK(t, err)
		must.OK(t, h.sim.Thaw())
		if results[len(results)-1].Status != Problem {
			t.Errorf("a TPM that hangs: %+v", results)
		}
	},
	"tpm-access": func(t *testing.T) {
		h := newHostWithTPM(t)
		h.wantOK("tpm-access")
		for dir := filepath.Dir(h.sim.Socket()); dir != "/tmp"; dir = filepath.Dir(dir) {
			must.OK(t, os.Chmod(dir, 0o755))
		}
		must.OK(t, os.Chown(h.sim.Socket(), 0, 4713))
		must.OK(t, os.Chmod(h.sim.Socket(), 0o666))
		h.writeFile("etc/passwd", "root:x:0:0:root:/root:/bin/sh\ntss:x:4714:4713::/:/bin/false\n", 0o644)
		h.wantResult("tpm-access", Warning, "group tss (members: keylime, webserver, tss), so every user of this host can use the TPM")
	},
	"tpm-holder": func(t *testing.T) {
		h := newHostWithTPM(t)
		h.wantOK("tpm-holder")
		lock := h.sim.Socket() + ".lock"
		must.OK(t, os.WriteFile(lock, nil, 0o600))
		command := exec.Command("tail", "-f", lock)
		must.OK(t, command.Start())
		defer func() {
			_ = command.Process.Kill()
			_ = command.Wait()
		}()
		wait.For(t, 10*time.Second, "tail to open the lock file", func() bool { return len(processesWithFileOpen(lock)) > 0 })
		h.wantResult("tpm-holder", Warning, "(tail)")

		h.tpm["device"] = quoted("/dev/tpmrm0") // tpm2-abrmd holds /dev/tpm0, which blocks nothing
		h.wantResult("tpm-holder", OK, "programs can share this device")
	},
	"tpm-firmware": func(t *testing.T) {
		h := newHostWithTPM(t)
		h.wantOK("tpm-firmware")
		h.tpm["device"] = quoted(startTPMPropertyProxy(t, h.sim, map[tpm2.TPMPT]uint32{tpm2.TPMPTManufacturer: 0x49465800, tpm2.TPMPTFirmwareVersion1: 7<<16 | 61}))
		h.wantResult("tpm-firmware", Problem, "IFX")
		h.tpm["ek"] = `"p384"`
		h.wantResult("tpm-firmware", OK, "uses only elliptic-curve keys")
		h.tpm["ek"] = `"rsa2048"`
		h.wantResult("tpm-firmware", Problem, "IFX")
		delete(h.tpm, "ek")
		must.OK(t, h.sim.UndefineNV(0x1c00002)) // only the P-384 EK has a certificate now
		h.wantOK("tpm-firmware")
		h.tpm["device"] = quoted(startTPMPropertyProxy(t, h.sim, map[tpm2.TPMPT]uint32{tpm2.TPMPTManufacturer: 0x49465800, tpm2.TPMPTFirmwareVersion1: 7<<16 | 62}))
		h.tpm["ek"] = `"rsa2048"`
		h.wantOK("tpm-firmware")
	},
	"tpm-software": func(t *testing.T) {
		h := newHostWithTPM(t)
		h.wantResult("tpm-software", OK, "a software or virtual TPM")
		h.tpm["device"] = quoted(startTPMPropertyProxy(t, h.sim, map[tpm2.TPMPT]uint32{tpm2.TPMPTManufacturer: 0x49465800, tpm2.TPMPTVendorString1: 0x534c4239, tpm2.TPMPTVendorString2: 0x36373000}))
		h.wantResult("tpm-software", OK, "made by IFX")
	},
	"tpm-lockout": func(t *testing.T) {
		h := newHostWithTPM(t)
		h.wantOK("tpm-lockout")
		must.OK(t, h.sim.LockOut())
		h.wantResult("tpm-lockout", Warning, "locked out")
	},
	"tpm-authorisation": func(t *testing.T) {
		h := newHostWithTPM(t)
		h.wantOK("tpm-authorisation")
		must.OK(t, h.sim.SetAuth(tpm2.TPMRHOwner, "secret"))
		h.wantResult("tpm-authorisation", Warning, "owner_auth_file is not set")
		h.writeFile("owner", "secret", 0o600)
		h.tpm["owner_auth_file"] = quoted(h.path("owner"))
		h.wantOK("tpm-authorisation")
		must.OK(t, h.sim.SetAuth(tpm2.TPMRHEndorsement, "secret"))
		h.wantResult("tpm-authorisation", Problem, "this host cannot log in")
	},
	"tpm-handles": func(t *testing.T) {
		h := newHostWithTPM(t)
		h.wantOK("tpm-handles")
		handles, err := h.sim.Occupy(3)
		must.OK(t, err)
		h.wantResult("tpm-handles", Problem, "room for 0 objects")
		must.OK(t, h.sim.Flush(handles...))
	},
	"tpm-pcr-banks": func(t *testing.T) {
		h := newHostWithTPM(t)
		h.wantOK("tpm-pcr-banks")
		h.extraTOML = "[seal]\npcr_bank = \"sha384\"\n"
		h.wantOK("tpm-pcr-banks") // the bank is irrelevant while nothing is sealed
		h.setCertificate("tenant", "profile = \"keylime-tenant\"\ncommon_name = \"tenant.keylime.test\"\nkey = \"sealed\"")
		h.wantResult("tpm-pcr-banks", Problem, "[seal] requires sha384")
	},
	"tpm-measurements": func(t *testing.T) {
		h := newHostWithTPM(t)
		h.wantOK("tpm-measurements")
		must.OK(t, h.sim.Reboot())
		h.wantResult("tpm-measurements", Warning, "all zero")
	},
	"tpm-event-log": func(t *testing.T) {
		h := newHostWithTPM(t)
		h.wantOK("tpm-event-log")
		must.OK(t, h.sim.Extend(4, tpm2.TPMAlgSHA256, make([]byte, 32)))
		h.wantResult("tpm-event-log", Problem, "PCR 4")
		h.writeFile("event-log", "no log", 0o600)
		h.wantResult("tpm-event-log", Problem, "not an event log for bank sha256")
		h.writeFile("event-log", "", 0o600)
		h.wantResult("tpm-event-log", Problem, "is empty")
		must.OK(t, os.Remove(h.path("event-log")))
		h.wantResult("tpm-event-log", Warning, "no event log")
		h.tpm["event_log"] = `"none"`
		h.wantResult("tpm-event-log", Warning, "none")
	},
}

// startTPMPropertyProxy returns the address of a proxy for sim that overrides the given properties,
// to imitate another vendor's TPM.
func startTPMPropertyProxy(t *testing.T, sim *tpmsim.TPM, properties map[tpm2.TPMPT]uint32) (device string) {
	t.Helper()
	return sim.Interpose(t, func(command []byte) []byte {
		if tpm2.TPMCC(binary.BigEndian.Uint32(command[6:])) != tpm2.TPMCCGetCapability {
			return nil
		}
		response, err := sim.Send(command)
		if err != nil {
			return nil
		}
		// The TPMS_TAGGED_PROPERTY entries follow the header, moreData, capability and count
		// fields.
		for offset := 10 + 1 + 4 + 4; offset+8 <= len(response); offset += 8 {
			if value, changed := properties[tpm2.TPMPT(binary.BigEndian.Uint32(response[offset:]))]; changed {
				binary.BigEndian.PutUint32(response[offset+4:], value)
			}
		}
		return response
	})
}

var keyCheckTests = map[string]func(*testing.T){
	operationsCheck: testSelfTestNamesFailedStep,
	AcceptanceCheck: testMachineThatHasNotJoined,
	"tpm-ek-certificate": func(t *testing.T) {
		h := newHostWithTPM(t)
		h.wantOK("tpm-ek-certificate")
		h.tpm["ek"] = `"p256"` // swtpm creates no certificate for a P-256 EK
		h.wantResult("tpm-ek-certificate", Problem, "no certificate in the TPM")
		h.tpm["ek"] = `"rsa2048"`
		h.tpm["ek_certificate"] = `"none"`
		h.wantResult("tpm-ek-certificate", Warning, "nothing proves that it is in a real TPM")
		delete(h.tpm, "ek_certificate")
		must.OK(t, h.sim.DefineNV(0x1c00002, tpm2.TPMANV{OwnerRead: true, AuthRead: true}, newEKCertificate(t, h.sim, time.Now().Add(-time.Hour))))
		h.wantResult("tpm-ek-certificate", OK, "EK certificate expired at")
		must.OK(t, h.sim.DefineNV(0x1c00002, tpm2.TPMANV{OwnerRead: true, AuthRead: true}, []byte("no certificate")))
		h.wantResult("tpm-ek-certificate", Problem, "not a certificate")
	},
	"tpm-attestation-key": func(t *testing.T) {
		h := newHostWithTPM(t)
		h.wantOK("tpm-attestation-key")
		_, err := h.sim.Persist(tpm2.TPMRHOwner, attest.AKHandle, tpm2.ECCSRKTemplate)
		must.OK(t, err)
		h.wantResult("tpm-attestation-key", Warning, "another program's key")
	},
	"tpm-storage-root": func(t *testing.T) {
		h := newHostWithTPM(t)
		public, err := h.sim.Persist(tpm2.TPMRHOwner, tpm.SRKHandle, tpm.SRKTemplate())
		must.OK(t, err)
		record := binary.BigEndian.AppendUint32(nil, uint32(tpm.SRKHandle))
		record = append(record, append(make([]byte, 2+32), public...)...)
		h.writeFile("var/lib/omen-agent/state/srk.pub", string(record), 0o600)
		h.wantOK("tpm-storage-root")
		must.OK(t, h.sim.Clear())
		h.wantResult("tpm-storage-root", Problem, "the recorded storage root key is missing or has been replaced")
	},
}

// newEKCertificate returns a DER certificate for the simulator's RSA EK that expires at notAfter.
func newEKCertificate(t *testing.T, sim *tpmsim.TPM, notAfter time.Time) []byte {
	t.Helper()
	public, err := tpm2.ReadPublic{ObjectHandle: tpm2.TPMHandle(0x81010001)}.Execute(sim)
	must.OK(t, err)
	contents, err := public.OutPublic.Contents()
	must.OK(t, err)
	key, err := tpm2.Pub(*contents)
	must.OK(t, err)
	signer := newKey(t)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(7), Subject: pkix.Name{CommonName: "vendor"}, NotBefore: notAfter.AddDate(-1, 0, 0), NotAfter: notAfter,
		UnknownExtKeyUsage: []asn1.ObjectIdentifier{oidEKCertificate},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key, signer)
	must.OK(t, err)
	return der
}
