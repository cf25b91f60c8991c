use super::three;
use crate::ErrorKind;

#[tokio::test]
async fn ranges_select_rows_keys_elements_and_counts() {
    let (_cluster, client) = three().await;
    for month in ["02", "03", "04", "05", "06"] {
        client
            .put("profiles", ("ada", month), "order")
            .await
            .unwrap();
        client.add("carts", "ada", month).await.unwrap();
    }
    client.put("profiles", "eve", "other").await.unwrap();

    let spring = client.scan_key("profiles", "ada").gte("03").lt("06");
    let mut pages = spring.clone().descending().limit(2).page_size(1).pages();
    let mut newest = Vec::new();
    while let Some(page) = pages.next().await {
        newest.extend(page.unwrap().rows.into_iter().map(|row| row.key.sort));
    }
    assert_eq!(newest, ["05", "04"]);
    let keys = spring.clone().keys_only().await.unwrap().rows;
    let keys: Vec<_> = keys.into_iter().map(|row| row.key.sort).collect();
    assert_eq!(keys, ["03", "04", "05"]);
    assert_eq!(spring.count().await.unwrap().count, 3);

    let elements = client.members("carts", "ada").gt("03").lte("05");
    assert_eq!(
        elements.clone().descending().await.unwrap().elements,
        ["05", "04"]
    );
    assert_eq!(elements.count().await.unwrap().count, 2);

    let partitions = client.scan("profiles").partition_keys().await.unwrap().rows;
    let partitions: Vec<_> = partitions
        .into_iter()
        .map(|row| row.key.partition)
        .collect();
    assert_eq!(partitions, ["ada", "eve"]);
    assert_eq!(
        client
            .scan_prefix("profiles", "e")
            .count()
            .await
            .unwrap()
            .count,
        1
    );
    let unordered = client.scan("profiles").descending().await.unwrap_err();
    assert_eq!(unordered.kind(), ErrorKind::Invalid);
}
