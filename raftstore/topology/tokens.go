package topology

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"strings"
	"time"
)

const (
	// MaxTokens is how many tokens a cluster remembers.
	MaxTokens = 1000
	// tokenMemory is for how long a token is remembered after it has run out, so that who uses it
	// then is told why it is refused.
	tokenMemory = 24 * time.Hour
	tokenName   = 8 // bytes
)

// Token lets one node join. The text that a person gets is not here, only its name and its key.
type Token struct {
	// Key is a hash of the text. Nodes prove with it to each other that they know the token, but
	// nobody can join with it alone.
	Key string `json:"key"`
	// Until is when it runs out, in Unix milliseconds.
	Until int64 `json:"until"`
	// Node and Incarnation are of the node that has used it; empty before.
	Node        string `json:"node,omitempty"`
	Incarnation string `json:"incarnation,omitempty"`
}

// NewToken makes the text of a token of random text. It begins with a name, which is a hash of the
// rest: so a mistyped one is noticed where it is typed.
func NewToken(random string) string {
	random = strings.ToLower(random)
	return hashOfToken("name", random)[:tokenName] + "-" + random
}

// ReadToken returns the name and the key of a token, or an error for a text that is none.
func ReadToken(text string) (name, key string, err error) {
	name, random, _ := strings.Cut(text, "-")
	if random == "" || NewToken(random) != text {
		return "", "", refuse(CodeBadArg, "the token is mistyped or truncated").hint("copy the complete token from CODIS.NODE TOKEN")
	}
	return name, hashOfToken("key", random), nil
}

func hashOfToken(label, random string) string {
	sum := sha256.Sum256([]byte("codis join token " + label + " " + random))
	return hex.EncodeToString(sum[:])
}

// TokenAdd makes a token.
type TokenAdd struct {
	Name  string `json:"name"`
	Key   string `json:"key"`
	Until int64  `json:"until"`
}

func (b TokenAdd) word() string  { return "token-add" }
func (b TokenAdd) since() Format { return 5 }

func (b TokenAdd) describe(*State) string {
	return fmt.Sprintf("token %s made, with which a node can join until %s", b.Name, atMinute(b.Until))
}

func (b TokenAdd) apply(s *State, c Command, _ uint64) *Error {
	if err := checkWords(word{"token", b.Name}, word{"key", b.Key}); err != nil {
		return err
	}
	tokens := map[string]Token{}
	maps.Copy(tokens, s.Tokens)
	maps.DeleteFunc(tokens, func(_ string, t Token) bool { return t.Until+tokenMemory.Milliseconds() < c.At })
	if _, taken := tokens[b.Name]; taken {
		return refuse(CodeExists, "token %s already exists", b.Name)
	}
	if len(b.Name) != tokenName || len(b.Key) != 2*sha256.Size {
		return refuse(CodeBadArg, "invalid token")
	}
	if len(tokens) >= MaxTokens {
		return refuse(CodeBusy, "the limit of %d tokens is reached", MaxTokens).hint("tokens are deleted a day after they expire; use shorter lifetimes when adding many nodes")
	}
	tokens[b.Name] = Token{Key: b.Key, Until: b.Until}
	s.Tokens = tokens
	return nil
}

// TokenUse gives a token to the node that has shown it. The same node may use it again: it may not
// have got the answer.
type TokenUse struct {
	Name        string `json:"name"`
	Node        string `json:"node"`
	Incarnation string `json:"incarnation"`
}

func (b TokenUse) word() string  { return "token-use" }
func (b TokenUse) since() Format { return 5 }

func (b TokenUse) describe(*State) string {
	return fmt.Sprintf("token %s used by node %s", b.Name, b.Node)
}

func (b TokenUse) apply(s *State, c Command, _ uint64) *Error {
	if err := checkWords(word{"node", b.Node}, word{"incarnation", b.Incarnation}); err != nil {
		return err
	}
	token, known := s.Tokens[b.Name]
	var refusal *Error
	switch {
	case !known:
		refusal = refuse(CodeBadArg, "the cluster has no such token")
	case b.Node == "" || b.Incarnation == "":
		return refuse(CodeBadArg, "the node has no name")
	case token.Incarnation == b.Incarnation:
		return nil
	case token.Incarnation != "":
		refusal = refuse(CodeBadArg, "node %s has already used token %s, and tokens are single-use", token.Node, b.Name)
	case token.Until <= c.At:
		refusal = refuse(CodeBadArg, "token %s expired at %s", b.Name, atMinute(token.Until))
	default:
		tokens := maps.Clone(s.Tokens)
		token.Node, token.Incarnation = b.Node, b.Incarnation
		tokens[b.Name] = token
		s.Tokens = tokens
		return nil
	}
	return refusal.hint("create a new one with CODIS.NODE TOKEN")
}

func atMinute(ms int64) string { return time.UnixMilli(ms).UTC().Format("2006-01-02 15:04 UTC") }
