// Package resp implements the Redis serialization protocol (RESP): scanners for requests and replies, append-style encoders, and a
// small blocking client. It knows nothing about commands, slots or clusters. The router's event loops use the scanners and encoders
// for every request. Probes, tools and connection setup use Client.
//
// The scanners are designed for untrusted input. They store offsets instead of data, never read the content of bulk strings, and
// allocate in proportion to the bytes received rather than to announced lengths.
package resp
