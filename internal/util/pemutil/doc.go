// SPDX-License-Identifier: Apache-2.0

// Package pemutil reads files of certificates as people have them: joined by cat without
// a newline between two, saved by Windows, out of JSON or a variable, with remarks around
// the blocks, or in DER.
//
// Every block that begins must be whole: nothing that is damaged is passed over. The
// package reads texts, never files, and says nothing of whether a certificate is right.
package pemutil
