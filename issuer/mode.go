// SPDX-License-Identifier: Apache-2.0

package issuer

import (
	"context"
	"fmt"
	"math/big"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/tpm"
)

// Mode selects how a private key is stored.
type Mode string

// The supported key modes.
const (
	ModeFile     Mode = "file"   // stored in a plaintext file that the service reads
	ModeSealed   Mode = "sealed" // stored on a tmpfs, and sealed to the TPM for the next boot
	ModeResident Mode = "tpm"    // kept inside the TPM, which does the signing
	ModeAuto     Mode = "auto"   // the strongest mode that the TPM and the service support
)

// CheckMode returns an error unless mode is one of the defined modes.
func CheckMode(mode Mode) error {
	switch mode {
	case ModeFile, ModeSealed, ModeResident, ModeAuto:
		return nil
	}
	return fmt.Errorf("invalid key mode %q: must be \"tpm\", \"sealed\", \"file\" or \"auto\"", sanitize(string(mode)))
}

// Storage is the set of TPM operations that this package needs, all under the storage root key
// (SRK). *tpm.Storage implements it.
type Storage interface {
	// Parent returns the handle that identifies the SRK in a key file.
	Parent() tpm2.TPMHandle
	CreateKey(ctx context.Context, template tpm2.TPMTPublic) (tpm.Blob, error)
	Sign(ctx context.Context, key tpm.Blob, digest []byte) (r, s *big.Int, err error)
	Seal(ctx context.Context, secret []byte, policy tpm.SealPolicy) (tpm.Blob, error)
	Unseal(ctx context.Context, blob tpm.Blob, policy tpm.SealPolicy) ([]byte, error)
}
