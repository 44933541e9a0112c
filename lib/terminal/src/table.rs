//! Prints rows in aligned columns, as kubectl does.

pub fn print<const N: usize>(header: [&str; N], rows: &[[String; N]]) {
    print!("{}", render(header, rows));
}

pub fn render<const N: usize>(header: [&str; N], rows: &[[String; N]]) -> String {
    // A cell may hold a user's text, which must not move the cursor or add a line.
    let printable = |cell: &String| cell.replace(char::is_control, " ");
    let header = header.map(str::to_owned);
    let rows: Vec<[String; N]> = [&header].into_iter().chain(rows).map(|row| row.each_ref().map(printable)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; N] = std::array::from_fn(width);
    let mut text = String::new();
    for row in &rows {
        let line: String = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}   ")).collect();
        text.extend([line.trim_end(), "\n"]);
    }
    text
}
