<?php
// `?add=N` stores a row through WordPress. Without it, this lists all rows.
require '/usr/share/wordpress/wp-load.php';
$wpdb->query('create table if not exists acked (id bigint)');
if (!isset($_GET['add'])) {
    echo implode(' ', $wpdb->get_col('select id from acked'));
} elseif ($wpdb->insert('acked', ['id' => (int) $_GET['add']])) {
    echo (int) $_GET['add'];
}
