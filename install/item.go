// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/x509"
	"errors"

	"funlab.casa/omen/install/fileset"
	"funlab.casa/omen/install/generation"
	"funlab.casa/omen/install/internal/dirlink"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/install/record"
)

// Item is one configured certificate.
type Item struct {
	Name         string           // file name without suffix: "verifier" gives verifier.crt and verifier.key
	Profile      string           // a name from keylime.Profiles, or General
	Usage        x509.ExtKeyUsage // of profile General: ServerAuth or ClientAuth
	Files        Files            // of profile General
	Chain        []byte           // PEM, leaf first, then intermediates
	Key          KeyPEM           // PEM, PKCS#8 or SEC 1, or TSS2 of a key in the TPM
	Sealed       []byte           // Key, sealed by the TPM; nil: Key itself is stored on the disk
	CA           []byte           // PEM, up to and with the self-signed roots; of a carried item the roots that it shall be known by
	Output       Output
	Mode         keylime.Mode // where the settings of its component go; "" for a drop-in
	Agents       []string
	AgentVersion string // of rust-keylime, where it cannot be learnt from the agent or its package
	Service      Service
	Judged       Judge  `json:"-"` // nil: the installation verifies the chain
	KnownReader  bool   // of profile General: without an owner in Files, the user of the service reads the key
	Advice       string // of profile General: how to configure the program; "" for the general advice
}

// A Judge reports that it has verified this very chain up to a root of ca.
type Judge func(chain, ca []byte) bool

// Service says what differs from what the profile looks up. All of it is
// optional where systemd knows the unit.
type Service struct {
	Unit    string
	Start   []string // command, Start[0] absolute, where there is no systemd
	User    string   // "user" or "user:group"
	Log     string   // output is appended here
	PIDFile string
	Probe   string // host:port
	// Of profile General.
	Action  string   // ActRestart, ActReload or ActNone
	Reload  []string // command that reloads it, Reload[0] absolute
	Signal  string   // "HUP", "USR1" or "USR2" for the same, to the process in PIDFile
	Program string   // base name of the executable, by which that process is known
}

// General is the profile of a program that is none of Keylime's. An item of it is a
// set of its own: see [Files] and [Service].
const General = "general"

// Actions, by which a program of profile General gets to a new set.
const (
	ActRestart = "restart"
	ActReload  = "reload"
	ActNone    = "none" // it watches its files, or reads them each time
)

// Files names the further forms of a certificate of profile General, and their owner.
type Files = fileset.Files

// Output says where other programs find the CAs of an item. Both are links into
// the current set, absolute on the host, so that they change with it; empty: none.
type Output struct {
	PEM         string // intermediates, then roots
	SPIFFE      string // the roots, as the bundle of TrustDomain (SPIFFE Trust Domain and Bundle, section 4)
	TrustDomain string
}

// Trust is CAs, in PEM, that the services of a set trust beside those of its certificates.
type Trust struct {
	Servers []byte // CAs of servers: roots, and intermediates that servers do not send
	Clients []byte // CAs of clients: roots
}

// KeyPEM is a private key. It does not show itself in text of any kind.
type KeyPEM = keypair.KeyPEM

// Where the private half of an installed key is.
const (
	KeyInFile = fileset.KeyInFile // in a file on the disk
	KeySealed = fileset.KeySealed // sealed on the disk, plain on a tmpfs
	KeyInTPM  = fileset.KeyInTPM  // in the TPM; the file is what it loads the key from
)

// SignFunc signs a SHA-256 digest with the key that is in the TPM and whose key
// file this is. The signature is ECDSA in ASN.1 (RFC 3279, section 2.2.3).
type SignFunc = keypair.SignFunc

// Opener unseals the private key of a leaf.
type Opener = fileset.Opener

// DefaultRunDir holds the unsealed keys, until the next boot.
const DefaultRunDir = generation.RunDir

// Errors that programs tell apart.
var (
	ErrBusy          = errors.New("another omen-agent is installing")
	ErrKeyInTPM      = errors.New("the key is in the TPM and cannot be handed out")
	ErrMissingUser   = errors.New("missing service user") // the owner of a key does not exist
	ErrMoved         = record.ErrMoved                    // a set is installed at another folder than is configured
	ErrNoPlainKey    = fileset.ErrNoPlainKey              // a sealed key has not been unsealed since the boot
	ErrNoReturn      = errors.New("cannot go back")       // there is no set before, or it cannot serve; nothing has changed
	ErrNotAdoptable  = dirlink.ErrNotAdoptable            // the set's folder holds what we would not have put there, so it is left alone
	ErrNothingBetter = errors.New("the previous certificates cannot be used either; the new ones are kept")
	ErrNotInstalled  = errors.New("not installed") // a certificate is configured, and not there
	ErrNotMemory     = generation.ErrNotMemory     // plain keys would be written to a disk
	ErrOccupied      = errors.New("is not a link") // something else is at the path of our link
	ErrSpoiled       = errors.New("cannot be taken over from the set before")
	ErrUnproven      = errors.New("the set is not proven yet")    // so it is not handed out
	ErrUnreadable    = errors.New("not readable for the service") // its user or sandbox cannot open a file
)
