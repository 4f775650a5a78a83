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

// AuthValue is the authorization value (password) of a TPM hierarchy. It is redacted when printed.
type AuthValue = tpm.AuthValue

// NewAuthValue returns an AuthValue for value, which must be at most 64 bytes long and contain no
// zero byte.
func NewAuthValue(value []byte) (AuthValue, error) { return tpm.NewAuthValue(value) }

// TPM errors for which callers can offer a specific hint.
var (
	ErrAbsent   = tpm.ErrAbsent     // there is no TPM at the configured device
	ErrBusy     = tpm.ErrBusy       // another program holds the TPM, or no slot is free
	ErrDenied   = tpm.ErrDenied     // this user may not open the TPM
	ErrNoAnswer = tpm.ErrNoResponse // a command timed out, or the connection was lost

	ErrNoCertificate = tpm.ErrNoCertificate // the TPM stores no EK certificate
	ErrPCRChanged    = tpm.ErrPCRChanged    // the PCRs kept changing on every attempt
)

// ErrStartOver means that the TPM's keys differ from those in the challenge request. The caller
// should call [Prover.Request] once more, which then uses the correct keys.
var ErrStartOver = errors.New("the TPM's keys differ from those in the request, so the login must start over")

// Config selects the TPM and the EK with which this host logs in.
type Config struct {
	// Device is a device node, unix:PATH or tcp:HOST:PORT. The default is /dev/tpmrm0.
	Device string
	// OwnerAuth and EndorsementAuth are the passwords of the owner and endorsement hierarchies.
	// Without owner authorization the AK cannot be made persistent. It is then recreated for each
	// login, which is slower but yields the same key.
	OwnerAuth, EndorsementAuth AuthValue
	// Timeout limits each TPM command. The default is five minutes.
	Timeout time.Duration
	// EK is the type of the EK: rsa2048, p256 or p384. If it is empty or "auto", the recorded type
	// is used. Without a record, the first of these types with a readable certificate is used.
	EK string
	// EKCertificate is the DER EK certificate, for vendors that supply it separately from the TPM.
	// If it is nil, the certificate is read from the TPM.
	EKCertificate []byte
	// Uncertified selects an EK without a certificate. An operator must then list the key on the
	// server.
	Uncertified bool
	// EKIntermediates are the DER certificates between the EK certificate and a root that the
	// server trusts, starting with the EK certificate's issuer. Certificates that are stored in the
	// TPM need not be listed.
	EKIntermediates [][]byte
	// EventLog is the path of the firmware's event log, or "none" if the firmware provides no log.
	// The default is DefaultEventLog.
	EventLog string
	// EventLogOptional makes the host log in without the event log if that is missing or empty, and
	// lets the server decide. Some boot loaders pass the log on only with Secure Boot.
	EventLogOptional bool
	// StateDir is the directory for the TPM and SRK records. If it is empty, no records are read or
	// written.
	StateDir string
	// LookOnly selects a read-only mode: records are read but not written, and the AK is not made
	// persistent.
	LookOnly bool
	// DeferEK leaves the creation of an EK whose certificate is in the TPM to the first challenge that
	// needs the key. [Prover.Identity] then does not compare the EK with that certificate, and the caller
	// should pass each challenge to [Prover.Prepare].
	DeferEK bool
	// Observe, if set, is called just before each TPM command is sent, with a name such as "Quote"
	// or "NV_Read".
	Observe func(command string)
	// Log, if set, receives a warning when an unreadable EK certificate is skipped.
	Log *slog.Logger
}

// A Prover holds an open TPM connection and the keys with which the host logs in. It is not safe
// for concurrent use.
type Prover struct {
	config          Config
	tpm             *tpm.TPM
	storage         *tpm.Storage  // the open SRK; nil until first requested
	storageAKName   []byte        // Name of the AK that certified the open SRK
	ignoreSRKRecord bool          // set by DiscardRecordedSRK
	keys            *identityKeys // keys for the next request; nil until known
	keysFromTPM     bool          // whether keys came from the TPM instead of the TPM record
	recordedEKType  *ekType       // EK type in the TPM record, which "auto" mode keeps using
	// loginConfirmed is set once the server has accepted a login with the current EK and AK. After
	// that, certifySRK never reads them from the TPM again.
	loginConfirmed bool
	omitTPMChain   bool // set by LeaveOutChain
}

// Open connects to the TPM and loads the TPM record, if there is one. It does not read any keys
// from the TPM. Where applicable, the error matches [ErrAbsent], [ErrBusy] or [ErrDenied].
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
	if recordedKeys := loadRecord(config.StateDir); recordedKeys != nil && (config.isAutoEK() || config.EK == recordedKeys.ek.keyType.name) {
		p.recordedEKType = recordedKeys.ek.keyType
		if config.matchesEK(recordedKeys.ek) {
			p.keys = recordedKeys
		}
	}
	return p, nil
}

// Check validates the configuration without accessing the TPM.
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
	ek, err := parseEndorsementKey(c.EKCertificate, ekSourceFile)
	if err == nil && !c.isAutoEK() && ek.keyType.name != c.EK {
		err = fmt.Errorf("the EK certificate is for a %s key", ek.keyType.name)
	}
	return err
}

// ekSource returns the configured source of the EK certificate.
func (c Config) ekSource() ekSource {
	switch {
	case c.Uncertified:
		return ekSourceNone
	case c.EKCertificate != nil:
		return ekSourceFile
	default:
		return ekSourceNV
	}
}

// matchesEK reports whether a recorded EK is consistent with the configuration. The EK must come
// from the configured source. If the configuration supplies a certificate, the EK must have the
// same certificate.
func (c Config) matchesEK(ek *endorsementKey) bool {
	return ek.source == c.ekSource() && (ek.source != ekSourceFile || bytes.Equal(ek.certificate, c.EKCertificate))
}

func (c Config) isAutoEK() bool { return c.EK == "" || c.EK == "auto" }

// Close flushes any loaded objects and closes the connection to the TPM.
func (p *Prover) Close() error {
	storageErr := p.closeSRK(context.Background())
	closeErr := p.tpm.Close()
	return errors.Join(storageErr, closeErr)
}

// Request returns the challenge request for role, which is the first message of a login. With a
// valid record it sends no TPM command. Otherwise it reads the keys from the TPM, and creates them
// on first use.
func (p *Prover) Request(ctx context.Context, role string) (*attest.ChallengeRequest, error) {
	if p.keys == nil {
		if err := p.refreshKeys(ctx); err != nil {
			return nil, err
		}
	}
	if p.keysFromTPM && !p.config.DeferEK {
		p.prepareEK(ctx) // the challenge needs the EK if the server has not seen this TPM before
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

// Prepare creates the EK if the challenge needs it, unless the EK is persistent or this Prover has
// created it before. It reports whether it has created the key. The caller should then request a new
// challenge, because some TPMs take two minutes to create an RSA key, and a challenge expires after one.
func (p *Prover) Prepare(ctx context.Context, challenge *attest.Challenge) (created bool) {
	if challenge.Kind != attest.KindActivate || p.keys == nil {
		return false
	}
	ek := p.keys.ek.primary()
	if p.tpm.IsCached(ek) {
		return false
	}
	p.prepareEK(ctx)
	return p.tpm.IsCached(ek)
}

// prepareEK creates and caches the EK, unless it is persistent. It ignores errors, because Login
// reports them if it needs the EK.
func (p *Prover) prepareEK(ctx context.Context) {
	_ = p.tpm.WithPrimary(ctx, p.keys.ek.primary(), func(tpm.Key) error { return nil })
}

// TPMID returns the TPM ID of the most recent Request. It returns "" if the keys are not known yet.
func (p *Prover) TPMID() attest.TPMID {
	if p.keys == nil {
		return ""
	}
	return p.keys.ek.id
}

// refreshKeys reads the EK and AK from the TPM. Unless LookOnly is set, it saves them in the TPM
// record.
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
	p.keys = &identityKeys{ek: ek, ak: ak, akHandle: handle}
	p.keysFromTPM = true
	p.recordedEKType = ek.keyType
	if p.config.LookOnly {
		return nil
	}
	return p.keys.save(p.config.StateDir)
}

// DiscardCachedKeys discards an EK and AK that were loaded from the TPM record, so that the next
// Request reads them from the TPM. It reports whether there were any to discard. If it returns
// false, a new request would contain the same keys.
func (p *Prover) DiscardCachedKeys() bool {
	if p.keys == nil || p.keysFromTPM {
		return false
	}
	p.keys = nil
	return true
}
