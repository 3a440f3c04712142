package keyspace

import (
	"context"
	"errors"
	"strconv"
	"time"

	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/router/resp"
)

// readTimeout bounds each exchange that reads values.
const readTimeout = 30 * time.Second

func options(t redis.Target) resp.ClientOptions {
	return resp.ClientOptions{Addr: t.Addr, User: t.Auth.User, Password: t.Auth.Password, TLS: t.TLS, Name: "codis-tool", Timeout: readTimeout}
}

// readerFor returns a reader of the orphans, in a format that a master can store.
func (b *bringer) readerFor(ctx context.Context, home *master) (_ *mover.Transfer, err error) {
	if home.reader != nil {
		return home.reader, nil
	}
	var dialects [2]mover.Dialect
	for i, m := range []*master{b.from, home} {
		if dialects[i], err = mover.AskDialect(ctx, options(m.Target)); err != nil {
			return nil, err
		}
	}
	if b.source == nil {
		if b.source, err = pipeline.Dial(ctx, options(b.from.Target)); err != nil {
			return nil, err
		}
	}
	home.reader, err = mover.NewReader(ctx, b.source, mover.Negotiate(dialects[:1], dialects[1:]))
	return home.reader, err
}

// carry reads orphans with the copy engine and stores them on their owner. It returns the names of those that have arrived.
// The engine's commands run inside bringScript, which makes them atomic with the existence check, the deadline and the note.
func (b *bringer) carry(ctx context.Context, home *master, db int, keys [][]byte) (brought [][]byte, err error) {
	reader, err := b.readerFor(ctx, home)
	if err != nil {
		return nil, err
	}
	var names, args [][]byte
	size := 0
	flush := func() error {
		some, err := b.bring(ctx, home, db, script{text: bringScript, keys: append([][]byte{b.note}, names...), args: append([][]byte{[]byte(b.token)}, args...)})
		brought, names, args, size = append(brought, some...), nil, nil, 0
		return err
	}
	big, err := reader.Read(ctx, mover.Batch{DB: db, Keys: keys, Big: b.Limits}, func(v mover.Value) error {
		commands, err := v.Commands()
		if unfit, ok := errors.AsType[*mover.KeyError](err); ok {
			b.refuse(v.Key(), db, unfit.Err.Error())
			return nil
		} else if err != nil {
			return err
		}
		names, args = append(names, v.Key()), append(args, []byte(strconv.Itoa(len(commands))))
		for _, command := range commands {
			args = append(append(args, []byte(strconv.Itoa(len(command)))), command...)
			for _, arg := range command {
				size += len(arg)
			}
		}
		if size < bringBytes {
			return nil
		}
		return flush()
	})
	for _, key := range big {
		b.done.Big.add(key, db)
	}
	if err == nil {
		err = flush()
	}
	return brought, err
}
