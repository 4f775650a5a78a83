// SPDX-License-Identifier: Apache-2.0

package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/tpm"
)

// AuthValue is the authorisation value of a TPM hierarchy. It does not print.
type AuthValue = tpm.AuthValue

// NewAuthValue takes an authorisation value of at most 64 bytes, none of them
// zero.
func NewAuthValue(value []byte) (AuthValue, error) { return tpm.NewAuthValue(value) }

// Errors of the TPM's transport that a caller has a hint for.
var (
	ErrAbsent   = tpm.ErrAbsent   // no TPM where the configuration says
	ErrBusy     = tpm.ErrBusy     // another program holds it, or it has no free slot
	ErrDenied   = tpm.ErrDenied   // this user may not open it
	ErrNoAnswer = tpm.ErrNoAnswer // a command was not answered in time, or the TPM went away

	ErrNoCertificate = tpm.ErrNoCertificate // the TPM has no certificate of its endorsement key
	ErrPCRMoved      = tpm.ErrPCRMoved      // PCRs are extended all the time
)

// ErrStartOver says that the TPM has other keys than those the challenge was
// asked for with. A new request, made once, carries the right ones.
var ErrStartOver = errors.New("the TPM has other keys than the request: start over")

// Config says which TPM proves this host and how.
type Config struct {
	// Device is a device node, unix:PATH or tcp:HOST:PORT; empty is
	// /dev/tpmrm0.
	Device string
	// OwnerAuth and EndorsementAuth authorise the hierarchies. Without the
	// owner's the attestation key cannot be kept in the TPM and is made anew
	// each time, which is slower and nothing else.
	OwnerAuth, EndorsementAuth AuthValue
	// Timeout bounds one TPM command; 0 is five minutes.
	Timeout time.Duration
	// EK names the endorsement key: rsa2048, p256 or p384; empty or "auto" is the
	// one on record, else the first of these with a certificate that can be read.
	EK string
	// EKCertificate is the certificate (DER) of a TPM whose vendor delivers it
	// elsewhere than in the TPM; nil is the TPM's own.
	EKCertificate []byte
	// Uncertified says that no certificate vouches for the endorsement key. The
	// server must know the key itself.
	Uncertified bool
	// EKIntermediates are certificates (DER) between the endorsement key's and a
	// root that the server has, issuer of the former first. Those that the TPM keeps
	// itself need not be among them.
	EKIntermediates [][]byte
	// EventLog is the path of the firmware's event log; "none" where the
	// firmware gives none; empty is DefaultEventLog.
	EventLog string
	// StateDir is where the record is kept; empty keeps none.
	StateDir string
	// LookOnly keeps nothing: the record is read and not written, and the
	// attestation key is not made persistent.
	LookOnly bool
	// Observe, if set, hears the name of every TPM command just before it is
	// sent: "Quote", "NV_Read".
	Observe func(command string)
	// Log hears which certificates in the TPM cannot be read; nil for none.
	Log *slog.Logger
}

// A Prover is an open TPM and what is known of it. It is for one goroutine.
type Prover struct {
	config          Config
	tpm             *tpm.TPM
	storage         *tpm.Storage  // nil until it is asked for
	storageAKName   []byte        // Name of the attestation key that says which key that is
	ignoreSRKRecord bool          // the storage root on record is not to be used
	keys            *identityKeys // what the next request says; nil before it is known
	keysFromTPM     bool          // keys were read from the TPM, not from the record
	recordedEKType  *ekType       // the endorsement key this host stays with
	loginConfirmed  bool          // the server let these keys in: no others take their place
	omitTPMChain    bool          // requests go without the TPM's own chain, see LeaveOutChain
}

// Open opens the TPM, sends it nothing, and looks up the record. Its error is
// or wraps ErrAbsent, ErrBusy or ErrDenied where one of them says it.
func Open(ctx context.Context, config Config) (*Prover, error) {
	if err := config.Check(); err != nil {
		return nil, err
	}
	conn, err := tpm.Open(ctx, tpm.Config{
		Device: config.Device, OwnerAuth: config.OwnerAuth, EndorsementAuth: config.EndorsementAuth,
		Timeout: config.Timeout, Observe: config.Observe,
	})
	if err != nil {
		return nil, err
	}
	p := &Prover{config: config, tpm: conn}
	if recorded := loadRecord(config.StateDir); recorded != nil && (config.isAutoEK() || config.EK == recorded.ek.keyType.name) {
		p.recordedEKType = recorded.ek.keyType
		if config.matchesEK(recorded.ek) {
			p.keys = recorded
		}
	}
	return p, nil
}

// Check says whether the configuration names things that exist in principle.
func (c Config) Check() error {
	if !c.isAutoEK() && ekTypeByName(c.EK) == nil {
		return fmt.Errorf("invalid endorsement key %q: must be auto, rsa2048, p256 or p384", c.EK)
	}
	if err := c.checkEK(); err != nil {
		return err
	}
	if c.Device != "" {
		return tpm.CheckDevice(c.Device)
	}
	return nil
}

func (c Config) checkEK() error {
	if c.Uncertified && (c.EKCertificate != nil || c.EKIntermediates != nil) {
		return errors.New("an endorsement key without a certificate cannot have EK certificates")
	}
	if len(c.EKIntermediates) > attest.MaxIntermediates {
		return fmt.Errorf("too many EK intermediates: %d, at most %d", len(c.EKIntermediates), attest.MaxIntermediates)
	}
	if c.EKCertificate == nil {
		return nil
	}
	ek, err := parseEndorsementKey(c.EKCertificate, sourceFile)
	if err == nil && !c.isAutoEK() && ek.keyType.name != c.EK {
		err = fmt.Errorf("the EK certificate is for a %s key", ek.keyType.name)
	}
	return err
}

// ekSource says where the word for the endorsement key comes from.
func (c Config) ekSource() ekSource {
	switch {
	case c.Uncertified:
		return sourceNone
	case c.EKCertificate != nil:
		return sourceFile
	default:
		return sourceNV
	}
}

// matchesEK reports whether a key on record is what the configuration asks for.
func (c Config) matchesEK(ek *requestEK) bool {
	return ek.source == c.ekSource() && (ek.source != sourceFile || bytes.Equal(ek.certificate, c.EKCertificate))
}

func (c Config) isAutoEK() bool { return c.EK == "" || c.EK == "auto" }

// Close gives up the TPM.
func (p *Prover) Close() error {
	return errors.Join(p.closeStorage(context.Background()), p.tpm.Close())
}

// Request says who this host is: the first message of a login for role. With a
// record it costs the TPM nothing; without one the keys are looked up and, the
// first time, made.
func (p *Prover) Request(ctx context.Context, role string) (*attest.ChallengeRequest, error) {
	if p.keys == nil {
		if err := p.refreshKeys(ctx); err != nil {
			return nil, err
		}
	}
	if p.keysFromTPM {
		p.prepareEK(ctx)
	}
	request := &attest.ChallengeRequest{
		V:             attest.Version,
		Role:          role,
		EKCertificate: p.keys.ek.certificate,
		Intermediates: p.intermediates(p.keys.ek),
		AKPublic:      p.keys.ak.Public(),
	}
	if p.keys.ek.certificate == nil {
		request.EKPublic = p.keys.ek.spki
	}
	if err := request.Check(); err != nil {
		return nil, fmt.Errorf("make request: %w", err)
	}
	return request, nil
}

// prepareEK has the TPM make the endorsement key, if it does not keep it. A server that does not
// know this TPM asks for it in a challenge, which ends after a minute; some TPMs need two for an
// RSA key. An error returns when the key is needed, which it may not be.
func (p *Prover) prepareEK(ctx context.Context) {
	_ = p.tpm.WithPrimary(ctx, p.keys.ek.primary(), func(tpm.Key) error { return nil })
}

// TPMID is the name of the TPM of the last Request; empty before it.
func (p *Prover) TPMID() attest.TPMID {
	if p.keys == nil {
		return ""
	}
	return p.keys.ek.id
}

// refreshKeys learns the keys from the TPM and keeps them on record.
func (p *Prover) refreshKeys(ctx context.Context) error {
	ek, err := p.findEK(ctx)
	if err != nil {
		return err
	}
	p.readChain(ctx, ek)
	ak, handle, err := p.ensureAK(ctx)
	if err != nil {
		return err
	}
	p.keys, p.keysFromTPM, p.recordedEKType = &identityKeys{ek: ek, ak: ak, akHandle: handle}, true, ek.keyType
	if p.config.LookOnly {
		return nil
	}
	return p.keys.save(p.config.StateDir)
}

// Doubt drops what is said about this TPM because a record says so, so that the
// next Request asks the TPM itself. It reports whether there was such a thing:
// where it says no, asking again gives the same.
func (p *Prover) Doubt() bool {
	if p.keys == nil || p.keysFromTPM {
		return false
	}
	p.keys = nil
	return true
}
