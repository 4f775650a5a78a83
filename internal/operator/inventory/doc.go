// SPDX-License-Identifier: Apache-2.0

// Package inventory makes a fleet file of what exists already: an OpenBao that was
// set up by hand, or a list of machines, as a table or in JSON.
//
// It guesses nothing. What a list does not say stands in the file as a comment, for a
// person to finish, and a faulty row is named by its line. It changes nothing in
// OpenBao, and writes no file.
package inventory
