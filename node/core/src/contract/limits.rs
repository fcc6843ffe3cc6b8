//! The limits that rejections name.

/// The most notification targets of a cluster.
pub const MAX_NOTIFY_TARGETS: usize = 16;

/// The longest URL of a notification target, in bytes. Signed URLs of workflow services have about 400.
pub const MAX_NOTIFY_URL: usize = 2_048;

/// The most backup targets of a cluster.
pub const MAX_BACKUP_TARGETS: usize = 8;

/// The fewest characters of a backup key that an operator chooses. Its derivation is cheap, so it has to be random.
pub const MIN_BACKUP_KEY: usize = 32;

/// The most trusted ranges, the most zones, and the most certificates that operators add.
pub const MAX_HTTP_ITEMS: usize = 256;

/// The most users of a cluster.
pub const MAX_USERS: usize = 1_000;

/// The most stacks and paths of one user.
pub const MAX_GRANT_NAMES: usize = 100;

/// The longest life of a user's token.
pub const MAX_USER_DAYS: u32 = 3_650;

/// The most secrets and configs of a cluster. One batch seals them all again after a rotation of the CA.
pub const MAX_SECRETS: usize = 1_000;

/// The largest secret or config, in bytes. With its name and its seal, it fits into a record.
pub const MAX_SECRET_VALUE: usize = 95 << 10;

/// The longest name of a secret or config. A name is also that of a file.
pub const MAX_SECRET_NAME: usize = 200;

/// The longest user name or host of a registry login, in bytes.
pub const MAX_LOGIN_NAME: usize = 255;

/// The longest password of a registry login, in bytes. The keys of cloud service accounts have up to 4 KiB.
pub const MAX_LOGIN_PASSWORD: usize = 16 << 10;
