-- The number of hits that an event represents.
ALTER TABLE events ADD COLUMN hits bigint NOT NULL DEFAULT 1;

-- Hit counts per tenant, node boot and UTC day: summed from events, and as counted by the node.
CREATE TABLE ledger (
	day     text COLLATE "C" NOT NULL,
	tenant  text COLLATE "C" NOT NULL,
	node    text COLLATE "C" NOT NULL,
	boot    text COLLATE "C" NOT NULL,
	stored  bigint NOT NULL,
	sampled bigint NOT NULL,
	base    bigint NOT NULL,
	total   bigint NOT NULL,
	last    bigint NOT NULL,
	PRIMARY KEY (tenant, node, boot, day)
);
CREATE INDEX ledger_day ON ledger (day);
CREATE TABLE lost (
	day    text COLLATE "C" NOT NULL,
	tenant text COLLATE "C" NOT NULL,
	node   text COLLATE "C" NOT NULL,
	boot   text COLLATE "C" NOT NULL,
	reason text COLLATE "C" NOT NULL,
	hits   bigint NOT NULL,
	PRIMARY KEY (tenant, node, boot, day, reason)
);
CREATE INDEX lost_day ON lost (day);
